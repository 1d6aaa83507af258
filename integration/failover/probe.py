"""A producer and a group consumer that report each record: probe.py TOPIC PARTITIONS [NAME=VALUE...]

integration/src/chaos/zones/probe.rs describes the output.
"""

import itertools
import os
import sys
import threading
import time

from confluent_kafka import Consumer, Producer

PERIOD_S = 0.01

topic, partitions = sys.argv[1], int(sys.argv[2])
settings = dict(setting.split("=", 1) for setting in sys.argv[3:])


def report(event, partition, number, offset):
    os.write(1, f"{event} {time.monotonic_ns()} {partition} {number} {offset}\n".encode())


def report_message(event, message):
    report(event, message.partition(), message.value().decode(), message.offset())


def delivered(error, message):
    if error is None:
        report_message("acknowledged", message)


def consume():
    consumer = Consumer({**settings, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    while True:
        message = consumer.poll(1)
        if message is not None and message.error() is None:
            report_message("read", message)


threading.Thread(target=consume, daemon=True).start()
producer = Producer(settings)
for count in itertools.count():
    report("sent", count % partitions, count, -1)
    producer.produce(topic, str(count).encode(), partition=count % partitions, on_delivery=delivered)
    due = time.monotonic() + PERIOD_S
    while (remaining := due - time.monotonic()) > 0:
        producer.poll(max(remaining, 0.001))
