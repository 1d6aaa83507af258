"""Three Kelda nodes, and what the check asks them about the sink."""

import ctypes
import json
import subprocess
import sys
from typing import Any

from support import kelda, start

NODES = (1, 2, 3)
BOOTSTRAP = ",".join(f"localhost:9{node}92" for node in NODES)


def ask(*arguments: str) -> Any:
    return json.loads(kelda(*arguments, "--json", "--bootstrap-server", BOOTSTRAP))


class Cluster:
    def __init__(self) -> None:
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self.start(*NODES)

    def start(self, *nodes: int) -> None:
        voters = ",".join(f"{node}@localhost:9{node}93" for node in NODES)
        for node in nodes:
            settings = [
                f"node.id={node}",
                f"log.dirs=data-{node}",
                f"controller.quorum.voters={voters}",
                f"listeners=PLAINTEXT://localhost:9{node}92,CONTROLLER://localhost:9{node}93",
                f"kelda.admin.listener=localhost:940{node}",
                f"kelda.schema.registry.listener=localhost:8{node}81",
                "default.replication.factor=3",
                "min.insync.replicas=2",
            ]
            overrides = (word for setting in settings for word in ("--override", setting))
            self._processes[node] = start(f"node-{node}", sys.argv[1], "serve", *overrides)
        for node in nodes:
            kelda("health", "--watch", "--admin", f"localhost:940{node}")

    def kill(self, node: int) -> None:
        self.assert_running()
        process = self._processes.pop(node)
        process.kill()
        process.wait()

    def assert_running(self) -> None:
        for node, process in self._processes.items():
            assert process.poll() is None, f"node {node} exited"


def is_healthy() -> bool:
    status = [sys.argv[1], "cluster", "status", "--bootstrap-server", BOOTSTRAP]
    return subprocess.run(status, capture_output=True).returncode == 0


def leaders(topic: str) -> dict[int, int]:
    (description,) = ask("topic", "describe", topic)
    return {it["partition"]: it["leader"] for it in description["partitions"]}


def transaction_coordinator(prefix: str) -> int:
    """Returns the coordinator of the newest producer whose transactional id has the prefix."""
    ids = [it["transactional_id"] for it in ask("txn", "list")]
    transactions = ask("txn", "describe", *(it for it in ids if it.startswith(prefix)))
    newest = max(transactions, key=lambda it: it["start_time_ms"])
    # Java's hash code of the id selects a partition, whose leader is the coordinator.
    code = 0
    for character in newest["transactional_id"]:
        code = ctypes.c_int32(31 * code + ord(character)).value
    nodes = leaders("__transaction_state")
    return nodes[abs(code) % len(nodes)]


def committed_records(group: str) -> int:
    """Returns the sum of the group's committed offsets."""
    if not any(it["group"] == group for it in ask("group", "list")):
        return 0
    (lag,) = ask("group", "lag", group)
    return sum(it["committed"] or 0 for it in lag["partitions"])
