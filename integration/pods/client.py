"""The program of the client pods. It reports in JSON lines on standard output.

Usage: client.py produce TOPIC PRODUCER... | consume TOPIC | brokers

CLIENT_CONFIG holds librdkafka's connection properties as a JSON object. Timeouts and backoffs keep their defaults.
"""

import collections
import itertools
import json
import logging
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import confluent_kafka as kafka  # type: ignore[import-not-found]

CONNECTION = json.loads(os.environ["CLIENT_CONFIG"])
ABORT_EVERY = 5
INTERVAL_SECONDS = 0.25
# A slower write reports librdkafka's debug log.
SLOW_SECONDS = 2.5
TIMEOUT_SECONDS = 60
PADDING = "x" * 200
output = threading.Lock()


def report(**fields: object) -> None:
    with output:
        print(json.dumps(fields), flush=True)


class RecentLog(logging.Handler):
    """Keeps librdkafka's log of the current write."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: collections.deque[str] = collections.deque(maxlen=1000)
        self.setFormatter(logging.Formatter("%(asctime)s %(message)s"))

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(self.format(record))


def retry(call: Callable[[float], object]) -> None:
    while True:
        try:
            call(TIMEOUT_SECONDS)
            return
        except kafka.KafkaException as error:
            if not error.args[0].retriable():
                raise


def partitions_of(client: Any, topic: str) -> list[int]:
    metadata = client.list_topics(topic, TIMEOUT_SECONDS).topics[topic]
    if metadata.error:
        raise kafka.KafkaException(metadata.error)
    return sorted(metadata.partitions)


def transact(producer: Any, topic: str, partitions: list[int], key: str, commit: bool) -> str | None:
    """Writes one record to each partition. Returns the error that forced an abort, if any."""
    producer.begin_transaction()
    try:
        for partition in partitions:
            producer.produce(topic, PADDING, key, partition)
        if commit:
            retry(producer.commit_transaction)
            return None
        # An abort discards unsent records, and these must reach the log.
        producer.flush()
        failure = None
    except kafka.KafkaException as error:
        # In the state that needs an abort, produce() fails with _STATE.
        if not error.args[0].txn_requires_abort() and error.args[0].code() != kafka.KafkaError._STATE:
            raise
        failure = str(error)
    retry(producer.abort_transaction)
    return failure


def write(topic: str, name: str, log: RecentLog, stop: threading.Event) -> None:
    logger = logging.Logger(name)
    logger.addHandler(log)
    producer = kafka.Producer({**CONNECTION, "transactional.id": name, "debug": "broker,topic,eos"}, logger=logger)

    def serve_log() -> None:
        while not stop.is_set():
            producer.poll(0.5)

    threading.Thread(target=serve_log).start()
    retry(producer.init_transactions)
    partitions = partitions_of(producer, topic)
    failure = None
    for number in itertools.count(1):
        # After a forced abort, the application still waits for the same write.
        if failure is None:
            if stop.wait(INTERVAL_SECONDS):
                return
            began = time.monotonic()
            log.lines.clear()
        commit = number % ABORT_EVERY != 0
        failure = transact(producer, topic, partitions, f"{name}:{number}", commit)
        wait = round(time.monotonic() - began, 3)
        if wait > SLOW_SECONDS or failure:
            report(slow=name, number=number, failure=failure, log=list(log.lines.copy()))
        report(producer=name, number=number, committed=commit and failure is None, wait=wait)


def produce(topic: str, names: list[str]) -> None:
    """Runs the transactional producers until SIGTERM. Each finishes its transaction first."""
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())

    def write_or_exit(name: str) -> None:
        log = RecentLog()
        try:
            write(topic, name, log, stop)
        except Exception:
            report(failed=name, log=list(log.lines.copy()))
            traceback.print_exc()
            os._exit(1)

    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(write_or_exit, names))


def consume(topic: str) -> None:
    """Reports the keys of each partition, up to its high watermark, at both isolation levels."""
    ends: dict[int, int] = {}
    for isolation in ("read_uncommitted", "read_committed"):
        consumer = kafka.Consumer({
            **CONNECTION,
            "group.id": "check",
            "isolation.level": isolation,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "auto.offset.reset": "error",
            "check.crcs": True,
        })
        partitions = [kafka.TopicPartition(topic, it, 0) for it in partitions_of(consumer, topic)]
        # Only read_uncommitted gets the high watermark, which a hanging transaction does not hold back.
        ends = ends or {it.partition: consumer.get_watermark_offsets(it, TIMEOUT_SECONDS)[1] for it in partitions}
        keys: dict[int, list[str]] = {it: [] for it in ends}
        unfinished = set(ends)
        consumer.assign(partitions)
        while unfinished:
            message = consumer.poll(TIMEOUT_SECONDS)
            if message is None:
                sys.exit(f"{isolation}: the partitions {sorted(unfinished)} do not reach their ends {ends}")
            if message.error() is None:
                if message.value() != PADDING.encode():
                    sys.exit(f"partition {message.partition()} has a wrong value at offset {message.offset()}")
                keys[message.partition()].append(message.key().decode())
            elif message.error().code() != kafka.KafkaError._PARTITION_EOF:
                raise kafka.KafkaException(message.error())
            elif message.offset() >= ends[message.partition()]:
                unfinished.discard(message.partition())
        consumer.close()
        for partition, found in keys.items():
            for start in range(0, len(found), 500):
                report(isolation=isolation, partition=partition, keys=found[start : start + 500])


def brokers() -> None:
    """Reports the advertised addresses, or that the login was refused."""
    errors: list[Any] = []
    client = kafka.Producer({**CONNECTION, "error_cb": errors.append})
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        try:
            report(brokers=[[it.host, it.port] for it in client.list_topics(timeout=2).brokers.values()])
            return
        except kafka.KafkaException:
            client.poll(0)
        for error in errors:
            if error.code() == kafka.KafkaError._AUTHENTICATION:
                report(refused=error.str())
                return
    sys.exit(f"no broker responded: {errors}")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["produce", topic, *names] if names:
            produce(topic, names)
        case ["consume", topic]:
            consume(topic)
        case ["brokers"]:
            brokers()
        case _:
            sys.exit(__doc__)
