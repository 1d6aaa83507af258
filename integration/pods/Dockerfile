# The image of the client pods. The driver mounts client.py from a ConfigMap.
FROM python:3.11-slim
RUN pip install --no-cache-dir confluent-kafka==2.16.2
USER 1000
