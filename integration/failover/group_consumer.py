"""Consumes a topic in the group `readers` until it is killed: group_consumer.py ADDRESS TOPIC

Prints the value and the offset of each record.
"""

import sys

from confluent_kafka import Consumer

address, topic = sys.argv[1:]
consumer = Consumer(
    {
        "bootstrap.servers": address,
        "group.id": "readers",
        "auto.offset.reset": "earliest",
        "auto.commit.interval.ms": 500,
    }
)
consumer.subscribe([topic])
while True:
    message = consumer.poll(1)
    if message is None:
        continue
    if message.error():
        print(message.error(), file=sys.stderr)
    else:
        print(message.value().decode(), message.offset(), flush=True)
