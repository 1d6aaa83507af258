"""Runs docs/iceberg.md, and then its files on three brokers, killing brokers and the worker."""

import faulthandler
import json
import os
import select
import signal
import sqlite3
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import chdir, closing, contextmanager
from pathlib import Path
from typing import Any

import cluster
import guide
import pyarrow as pa
from confluent_kafka import OFFSET_END, Consumer, TopicPartition
from load import BATCH, PARTITIONS, Faults, Load, audit, order
from pyiceberg.catalog import load_catalog
from support import kelda, start, wait_until

CONTROL_TOPIC = "control-iceberg"
STARTED = time.monotonic()


def report(event: str) -> None:
    print(f"{time.monotonic() - STARTED:4.0f} s  {event}", flush=True)


def assert_tasks_running() -> None:
    url = "http://localhost:8083/connectors/orders/status"
    with urllib.request.urlopen(url, timeout=30) as response:
        states = [task["state"] for task in json.load(response)["tasks"]]
    assert states == ["RUNNING", "RUNNING"], f"the tasks are {states}"


@contextmanager
def worker_exits() -> Iterator[int]:
    """Yields the worker's process id, and then waits for its exit. The worker is not a child."""
    pid = int(Path("worker.pid").read_text())
    process = os.pidfd_open(pid)
    yield pid
    assert select.select([process], [], [], 120)[0], "the worker did not exit"
    os.close(process)


def kill_worker() -> None:
    with worker_exits() as pid:
        os.kill(pid, signal.SIGKILL)


def start_worker() -> None:
    guide.step("ConnectDistributed").run()


def follow_guide() -> None:
    broker = start("kelda", "kelda", "serve")
    kelda("health", "--watch")
    *steps, stop = guide.steps()
    for step in steps:
        if "read.py" in step.commands:
            step.repeat_until_as_shown()
        else:
            step.run()
    assert_tasks_running()
    with worker_exits():
        stop.run()
    broker.terminate()
    broker.wait()
    report("the guide's commands printed what it shows")


@contextmanager
def catalog_locked() -> Iterator[None]:
    """Blocks commits to the table. Readers are not blocked."""
    with closing(sqlite3.connect("catalog.db", timeout=60)) as database:
        database.execute("BEGIN IMMEDIATE")
        yield


@contextmanager
def control_events() -> Iterator[Consumer]:
    """Yields a reader of the control topic's new events, including those of open transactions."""
    settings = {"isolation.level": "read_uncommitted", "enable.auto.commit": False, "log_level": 0}
    consumer = Consumer({"bootstrap.servers": cluster.BOOTSTRAP, "group.id": "check", **settings})
    with closing(consumer):
        consumer.assign([TopicPartition(CONTROL_TOPIC, 0, OFFSET_END)])
        yield consumer


class Pipeline:
    """The guide's topics, table and worker on three brokers, under load."""

    def __init__(self) -> None:
        self.brokers = cluster.Cluster()
        os.environ["KAFKA_BOOTSTRAP_SERVERS"] = cluster.BOOTSTRAP
        # The only setting that differs from the guide.
        with open("worker.properties", "a") as file:
            file.write(f"bootstrap.servers={cluster.BOOTSTRAP}\n")
        guide.step("topic create").run()
        guide.step("create.py").run()
        catalog = load_catalog("iceberg", type="sql", uri=f"sqlite:///{Path.cwd()}/catalog.db")
        self.table = catalog.load_table("shop.orders")
        start_worker()
        self.load = Load()

    def rows(self) -> list[dict[str, Any]]:
        rows: list[dict[str, Any]] = self.table.refresh().scan().to_arrow().to_pylist()
        return rows

    def wait_until(self, what: str, condition: Callable[[], bool]) -> None:
        def checked() -> bool:
            self.load.raise_failure()
            self.brokers.assert_running()
            return condition()

        wait_until(what, checked)

    def wait_for_orders(self, end: int) -> None:
        """Waits until the table has each partition's last order below `end`."""
        wanted = set(range(end - PARTITIONS, end))
        snapshot = None

        def has_arrived() -> bool:
            nonlocal snapshot
            previous, snapshot = snapshot, self.table.refresh().current_snapshot()
            return bool(snapshot != previous) and wanted <= {row["id"] for row in self.rows()}

        self.wait_until(f"the orders {wanted} in the table", has_arrived)

    def assert_commits_go_on(self) -> None:
        """Three times over, orders that are not yet written must reach the table."""
        for _ in range(3):
            self.wait_for_orders(self.load.acknowledged + 2 * BATCH)
            report(f"  committed; the table has {len(self.rows())} rows")
        assert_tasks_running()

    def wait_for_announced_files(self) -> str:
        """With the catalog locked, waits until the tasks' offsets are ahead of the table.

        Only the control topic then leads to the files of the records in between.
        """
        rows = len(self.rows())
        self.wait_until("new offsets", lambda: cluster.committed_records("connect-orders") > rows)
        announced = cluster.committed_records("connect-orders")
        self.wait_until("more orders", lambda: self.load.acknowledged > announced)
        return f"{rows} rows, {announced} records announced, {self.load.acknowledged} acknowledged"

    def kill_worker_in_first_commit(self) -> None:
        with catalog_locked():
            guide.step("connector.json").run()
            state = self.wait_for_announced_files()
            kill_worker()
        report(f"killed the worker in its first commit: {state}")
        start_worker()
        self.assert_commits_go_on()

    def kill_transaction_coordinator(self) -> None:
        node = cluster.transaction_coordinator("worker-txn-")
        with control_events() as events:
            # A task announces its files inside a transaction.
            while True:
                event = events.poll(120)
                assert event is not None and event.error() is None, "no commit began"
                if b".parquet" in (event.value() or b""):
                    break
            self.brokers.kill(node)
        report(f"killed node {node}, a task's transaction coordinator, as files were announced")
        self.assert_commits_go_on()
        self.brokers.start(node)
        self.wait_until("a healthy cluster", cluster.is_healthy)
        report(f"restarted node {node}")

    def kill_control_leader_and_worker(self) -> None:
        with catalog_locked():
            state = self.wait_for_announced_files()
            node = cluster.leaders(CONTROL_TOPIC)[0]
            self.brokers.kill(node)
            kill_worker()
        report(f"killed node {node}, the control topic's leader, and the worker: {state}")
        start_worker()
        self.assert_commits_go_on()

    def assert_each_order_once(self) -> None:
        self.load.stop()
        self.wait_for_orders(self.load.acknowledged)
        assert_tasks_running()
        kill_worker()
        faults = audit(self.rows(), self.load.acknowledged)
        assert faults == Faults(), str(faults)
        report(f"each of {self.load.acknowledged} acknowledged records is in the table once")

    def assert_audit_finds_damage(self) -> None:
        """One row too many and one too few leave the number of rows correct."""
        self.table.append(pa.Table.from_pylist([order(7)], self.table.schema().as_arrow()))
        self.table.delete("id = 11")
        faults = audit(self.rows(), self.load.acknowledged)
        assert faults == Faults(missing=(11,), duplicated=(7,)), str(faults)
        report(f"after deliberate damage, the audit finds {faults}")


def main() -> None:
    faulthandler.dump_traceback_later(900, exit=True)
    Path("bin").mkdir()
    Path("bin/kelda").symlink_to(sys.argv[1])
    os.environ["PATH"] = f"{Path.cwd()}/bin:{os.environ['PATH']}"
    os.environ["JAVA_TOOL_OPTIONS"] = "-Xmx512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1"
    for directory in ("guide", "faults"):
        guide.copy_example(Path(directory))
    with chdir("guide"):
        follow_guide()
    with chdir("faults"):
        pipeline = Pipeline()
        pipeline.kill_worker_in_first_commit()
        pipeline.kill_transaction_coordinator()
        pipeline.kill_control_leader_and_worker()
        pipeline.assert_each_order_once()
        pipeline.assert_audit_finds_damage()


if __name__ == "__main__":
    main()
