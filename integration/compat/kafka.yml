# The suite against Apache Kafka, which takes the place of the service `kelda`:
#   docker compose -f docker-compose.yml -f integration/compat/kafka.yml --profile compat up
services:
  kelda:
    build: integration/kafka
    image: kelda-compat-kafka
  python-serializers: &skipped
    entrypoint: [echo, "skipped, because Apache Kafka has no schema registry:"]
  js-serializers: *skipped
  franz-go-sr: *skipped
