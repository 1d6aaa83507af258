"""A broker and kcat for the checks that run.sh starts. Every process ends with the namespace."""

import faulthandler
import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from typing import Any

BOOTSTRAP = "127.0.0.1:9092"
# Ends a check that hangs, and shows where.
faulthandler.dump_traceback_later(300, exit=True)


def run(*command: str, stdin: str = "") -> str:
    return subprocess.check_output(command, input=stdin, encoding="utf-8", timeout=120)


def start(name: str, *command: str) -> subprocess.Popen[bytes]:
    with open(f"{name}.log", "ab") as log:
        return subprocess.Popen(command, stdout=log, stderr=log)


def kelda(*arguments: str) -> str:
    return run(sys.argv[1], *arguments)


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.5)


def assert_equal(actual: list[Any], expected: list[Any]) -> None:
    for index, (found, wanted) in enumerate(zip(actual, expected)):
        assert found == wanted, f"item {index} is {found!r}, expected {wanted!r}"
    assert len(actual) == len(expected), f"found {len(actual)} items, expected {len(expected)}"


class Broker:
    def __init__(self, partitions: dict[str, int]) -> None:
        self._start()
        for topic, count in partitions.items():
            kelda("topic", "create", topic, "--partitions", str(count))

    def _start(self) -> None:
        listener = f"listeners=PLAINTEXT://{BOOTSTRAP}"
        self._process = start("kelda", sys.argv[1], "serve", "--override", listener)
        kelda("health", "--watch")

    def kill_and_restart(self) -> None:
        assert self._process.poll() is None, "the broker exited"
        self._process.kill()
        self._process.wait()
        self._start()


def produce(topic: str, records: Iterable[tuple[str, Any]]) -> None:
    lines = "".join(f"{key}\t{json.dumps(value)}\n" for key, value in records)
    options = ["-K", "\t", "-X", "enable.idempotence=true"]
    run("kcat", "-b", BOOTSTRAP, "-P", "-t", topic, *options, stdin=lines)


def consume(topic: str) -> list[tuple[str, Any]]:
    """Returns the keys and JSON values of the committed records. A tombstone's value is None."""
    options = ["-K", "\t", "-X", "isolation.level=read_committed"]
    lines = run("kcat", "-b", BOOTSTRAP, "-Cqe", "-t", topic, *options).splitlines()
    # ClickHouse ends each value with a line feed.
    pairs = (line.split("\t", 1) for line in lines if line)
    return [(key, json.loads(value or "null")) for key, value in pairs]
