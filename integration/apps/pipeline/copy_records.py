"""Copies each record to several topics exactly once: copy_records.py SERVERS GROUP INPUT OUTPUT...

It runs until it is killed, or until librdkafka reports a fatal error.
"""

import sys
from collections.abc import Callable

from confluent_kafka import Consumer, KafkaException, Producer

RECORDS_MAX = 50
POLL_S = 0.05


def retry(operation: Callable[[], object]) -> None:
    while True:
        try:
            operation()
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
            print("retrying:", error, flush=True)
        else:
            return


def copy_batch(consumer: Consumer, producer: Producer, outputs: list[str]) -> None:
    records = []
    for message in consumer.consume(RECORDS_MAX, POLL_S):
        if message.error() is None:
            records.append(message)
        else:
            print("failed to consume:", message.error(), flush=True)
    if not records:
        return
    producer.begin_transaction()
    for record in records:
        for topic in outputs:
            producer.produce(topic, record.value(), record.key())
    positions = consumer.position(consumer.assignment())
    group = consumer.consumer_group_metadata()
    retry(lambda: producer.send_offsets_to_transaction(positions, group))
    retry(producer.commit_transaction)


def main(servers: str, group: str, source: str, outputs: list[str]) -> None:
    producer = Producer({"bootstrap.servers": servers, "transactional.id": group})
    retry(producer.init_transactions)
    # After an abort, a new consumer continues at the committed offsets.
    while True:
        consumer = Consumer(
            {
                "bootstrap.servers": servers,
                "group.id": group,
                # It replaces a killed member without waiting for the session timeout.
                "group.instance.id": "only",
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "isolation.level": "read_committed",
            }
        )
        consumer.subscribe([source])
        try:
            while True:
                copy_batch(consumer, producer, outputs)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            print("aborting:", error, flush=True)
            retry(producer.abort_transaction)
        consumer.close()


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], sys.argv[3], sys.argv[4:])
