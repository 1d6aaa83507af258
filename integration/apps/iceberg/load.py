"""Numbered orders, and the comparison of a table's rows with them."""

import json
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from cluster import BOOTSTRAP
from confluent_kafka import KafkaError, Message, Producer

PARTITIONS = 3
BATCH = 4 * PARTITIONS


def order(number: int) -> dict[str, Any]:
    return {"id": number, "item": f"item {number}", "cents": number % 997}


class Load:
    """Writes orders to each partition in turn. All numbers below `acknowledged` are stored."""

    def __init__(self) -> None:
        self.acknowledged = 0
        self._is_stopping = False
        self._writer = ThreadPoolExecutor(1).submit(self._write)

    def _write(self) -> None:
        # Each batch waits for the previous one, so linger.ms limits the rate.
        settings = {"enable.idempotence": True, "linger.ms": 20, "log_level": 0}
        producer = Producer({"bootstrap.servers": BOOTSTRAP, **settings})
        errors: list[KafkaError | None] = []

        def on_delivery(error: KafkaError | None, _: Message) -> None:
            errors.append(error)

        # The executor's thread would otherwise keep a failed check from exiting.
        while not self._is_stopping and threading.main_thread().is_alive():
            errors.clear()
            for number in range(self.acknowledged, self.acknowledged + BATCH):
                value = json.dumps(order(number))
                partition = number % PARTITIONS
                producer.produce("orders", value, partition=partition, on_delivery=on_delivery)
            while len(errors) < BATCH:
                producer.poll(1)
            assert errors == [None] * BATCH, errors
            self.acknowledged += BATCH

    def raise_failure(self) -> None:
        if self._writer.done():
            self._writer.result()

    def stop(self) -> None:
        self._is_stopping = True
        self._writer.result()


@dataclass(frozen=True)
class Faults:
    """The ids of the rows that are missing, that occur more than once, or that nobody wrote."""

    missing: tuple[int, ...] = ()
    duplicated: tuple[int, ...] = ()
    foreign: tuple[int, ...] = ()

    def __str__(self) -> str:
        return ", ".join(f"{len(ids)} {kind} {list(ids[:5])}" for kind, ids in vars(self).items())


def audit(rows: list[dict[str, Any]], acknowledged: int) -> Faults:
    counts = Counter(row["id"] for row in rows)
    numbers = range(acknowledged)
    return Faults(
        missing=tuple(number for number in numbers if counts[number] == 0),
        duplicated=tuple(number for number in numbers if counts[number] > 1),
        foreign=tuple(it["id"] for it in rows if it["id"] not in numbers or it != order(it["id"])),
    )
