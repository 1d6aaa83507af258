"""Runs client.py in pods: the transactional load, and the consumer that checks it."""

import json
import secrets
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from history import Transaction, anomalies
from namespace import Failure, Json, Namespace, require, until
from release import Release

TOPIC = "orders"
PARTITIONS = 6
# Several transactional ids spread the load over the coordinators.
PRODUCERS = 3
MAX_WAIT_SECONDS = 5
# A step lasts until each producer has finished this many transactions after the operation.
TRANSACTIONS_AFTER_STEP = 10


def create_topic(release: Release, *configs: str) -> None:
    options = [f"--config={it}" for it in configs]
    release.kelda("topic", "create", TOPIC, f"--partitions={PARTITIONS}", "--replication-factor=3", *options)


@dataclass(frozen=True)
class Client:
    namespace: Namespace
    image: str
    # librdkafka's connection properties.
    connection: Json
    # Further fields of the pod's spec.
    spec: Json = field(default_factory=dict)

    def start(self, pod: str, *arguments: str) -> None:
        self.namespace.apply("ConfigMap", "client", data={"client.py": Path(__file__).with_name("client.py").read_text()})
        container = {
            "image": self.image,
            "command": ["python3", "/client/client.py", *arguments],
            "env": [{"name": "CLIENT_CONFIG", "value": json.dumps(self.connection)}],
            "volumeMounts": [{"name": "client", "mountPath": "/client"}],
        }
        self.namespace.start_pod(pod, container, volumes=[{"name": "client", "configMap": {"name": "client"}}], **self.spec)

    def phase(self, pod: str) -> str:
        phase: str = self.namespace.get("pod", pod)["status"]["phase"]
        if phase == "Failed":
            raise Failure(f"the client {pod} failed: {self.namespace.kubectl('logs', pod, '--tail=15')[-1500:]}")
        return phase

    def reports(self, pod: str, *options: str) -> list[Json]:
        # The text after the last newline is an unfinished line.
        lines = self.namespace.kubectl("logs", pod, *options).split("\n")[:-1]
        return [json.loads(it) for it in lines if it.startswith("{")]

    def finish(self, pod: str) -> list[Json]:
        until(f"the end of the client {pod}", lambda: self.phase(pod) == "Succeeded")
        return self.reports(pod)

    def run(self, *arguments: str) -> list[Json]:
        pod = f"{arguments[0]}-{secrets.token_hex(2)}"
        self.start(pod, *arguments)
        return self.finish(pod)

    def verify(self, transactions: Sequence[Transaction]) -> None:
        """Requires that the topic has exactly the committed transactions."""
        read: dict[str, dict[int, list[str]]] = defaultdict(lambda: defaultdict(list))
        for it in self.run("consume", TOPIC):
            read[it["isolation"]][it["partition"]] += it["keys"]
        found = anomalies(transactions, PARTITIONS, read["read_committed"])
        require(not found, "the consumer found anomalies:\n" + "\n".join(found))
        committed, everything = (sum(map(len, read[it].values())) for it in ("read_committed", "read_uncommitted"))
        require(0 < committed < everything, "the log must have both committed and aborted records")
        print(f"  {committed} committed records are there once and in order; {everything - committed} aborted ones are hidden")


class Load:
    """Producers that run from the construction of this object until `stop`."""

    def __init__(self, client: Client, pod: str = "load") -> None:
        self.client = client
        self.pod = pod
        self.producers = [f"{pod}-{it}" for it in range(PRODUCERS)]
        self.slow_steps: list[str] = []
        client.start(pod, "produce", TOPIC, *self.producers)
        until("the start of the load", lambda: client.phase(pod) == "Running")
        # Each producer's last transaction that belongs to an earlier step.
        self.measured = dict.fromkeys(self.producers, 0)
        self.await_progress()

    def ignore_earlier_waits(self) -> None:
        self.measured = self.await_progress()

    def transactions(self, *options: str) -> list[Transaction]:
        return [Transaction(**it) for it in self.client.reports(self.pod, *options) if "producer" in it]

    def await_progress(self) -> dict[str, int]:
        """Waits for new commits of every producer, and returns the number of the last one of each."""
        before = {it.producer: it.number for it in self.transactions()}

        def progress() -> dict[str, int] | None:
            require(self.client.phase(self.pod) == "Running", "the load has ended")
            last = {it.producer: it.number for it in self.transactions("--tail=300") if it.committed}
            done = all(last.get(it, 0) >= before.get(it, 0) + TRANSACTIONS_AFTER_STEP for it in self.producers)
            return last if done else None

        return until("commits of every producer", progress)

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Prints the longest wait since the previous step. A slow step fails the scenario in `finish`."""
        began = time.monotonic()
        print(f"  {time.strftime('%H:%M:%S', time.gmtime())} {name:<28}", end="")
        try:
            yield
            end = self.await_progress()
        except BaseException:
            print()
            raise
        waits = [it.wait for it in self.transactions() if self.measured[it.producer] < it.number <= end[it.producer]]
        self.measured = end
        print(f"{time.monotonic() - began:4.0f} s, {len(waits):5} transactions, longest wait {max(waits):5.2f} s")
        if max(waits) > MAX_WAIT_SECONDS:
            self.slow_steps.append(name)

    def finish(self, earlier: Sequence[Transaction] = ()) -> list[Transaction]:
        """Stops the producers, and checks the topic and the waits. Returns all transactions of the topic."""
        self.client.namespace.kubectl("exec", self.pod, "--", "sh", "-c", "kill 1")
        self.client.finish(self.pod)
        own = self.transactions()
        self.client.verify([*earlier, *own])
        if any(it.wait > MAX_WAIT_SECONDS and it.number > self.measured[it.producer] for it in own):
            self.slow_steps.append("after the last step")
        require(not self.slow_steps, f"a write waited more than {MAX_WAIT_SECONDS} s in: {', '.join(self.slow_steps)}")
        return [*earlier, *own]
