"""A Helm release of the chart, and what an operator can observe of it."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from namespace import PATIENCE_SECONDS, CommandFailure, Json, Namespace, is_ready, require, until

CHART = Path(__file__).resolve().parents[2] / "docker/helm/kelda"


@dataclass(frozen=True)
class Image:
    repository: str
    tag: str

    def __str__(self) -> str:
        return f"{self.repository}:{self.tag}"

    def values(self) -> Json:
        return {"image": {"repository": self.repository, "tag": self.tag}}


@dataclass(frozen=True)
class Release:
    """The name must contain `kelda`, so that the chart gives it to the objects unchanged."""

    namespace: Namespace
    name: str
    # The user's values for this cluster, such as a storage class.
    values_file: Path | None

    @property
    def selector(self) -> str:
        return f"app.kubernetes.io/name=kelda,app.kubernetes.io/instance={self.name}"

    @property
    def host(self) -> str:
        return f"{self.name}.{self.namespace.name}.svc.cluster.local"

    def install(self, values: Json, chart: Path = CHART) -> None:
        small = Path(__file__).with_name("values.yaml")
        files = [f"--values={it}" for it in (small, self.values_file, "-") if it]
        self.namespace.helm("install", self.name, str(chart), *files, stdin=json.dumps(values))

    def upgrade(self, values: Json, *options: str) -> None:
        self.namespace.helm("upgrade", self.name, str(CHART), "--reuse-values", "--values=-", *options, stdin=json.dumps(values))

    def roll_back(self, revision: int) -> None:
        self.namespace.helm("rollback", self.name, str(revision))

    def revision(self) -> int:
        history = json.loads(self.namespace.helm("history", self.name, "-o", "json"))
        return max(int(it["revision"]) for it in history if it["status"] == "deployed")

    def pods(self) -> dict[str, Json]:
        return {it["metadata"]["name"]: it for it in self.namespace.get("pod", "-l", self.selector)["items"]}

    def uids(self) -> dict[str, str]:
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def kelda(self, *arguments: str) -> str:
        return self.namespace.kubectl("exec", f"{self.name}-0", "-c", "kelda", "--", "kelda", *arguments)

    def brokers(self) -> dict[int, Json]:
        """Returns the registered brokers. The command fails unless the cluster is healthy."""
        return {it["id"]: it for it in json.loads(self.kelda("cluster", "status", "--json"))["brokers"]}

    def partitions(self, topic: str) -> list[Json]:
        return list(json.loads(self.kelda("topic", "describe", topic, "--long", "--json"))[0]["partitions"])

    def settings(self, name: str) -> set[str]:
        """Returns the values that the running brokers have for a setting."""
        lists = [self.kelda("config", "list", "--broker", str(it), name, "--json") for it in self.brokers()]
        return {it["value"] for text in lists for it in json.loads(text) if it["name"] == name}

    def await_healthy(self, replicas: int = 3, gone: frozenset[str] = frozenset()) -> None:
        """Waits until all pods are ready, none has a UID in `gone`, and all ISRs are full."""

        def are_ready() -> bool:
            pods = self.pods().values()
            return len(pods) == replicas and all(is_ready(it) and it["metadata"]["uid"] not in gone for it in pods)

        until(f"{replicas} ready pods of {self.name}", are_ready, replicas * PATIENCE_SECONDS / 2)
        until(f"a healthy cluster of {replicas} brokers", lambda: len(self.brokers()) == replicas)
        for name, pod in self.pods().items():
            require(not any(it["restartCount"] for it in pod["status"]["containerStatuses"]), f"{name} has crashed")

    @contextmanager
    def replacing_all_pods(self) -> Iterator[None]:
        before = self.uids()
        yield
        self.await_healthy(len(before), frozenset(before.values()))

    @contextmanager
    def keeping_pods(self, *names: str) -> Iterator[None]:
        """Requires that the named pods, by default all, are neither replaced nor stopping afterwards."""
        before = self.uids()
        yield
        after = self.pods()
        for name in names or before:
            require(name in after and after[name]["metadata"]["uid"] == before[name], f"{name} was replaced or removed")
            require(is_ready(after[name]), f"{name} is no longer ready")

    def evict(self, pod: str) -> int:
        """Evicts a pod as soon as the disruption budget allows. Returns the number of refusals."""
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        path = f"/api/v1/namespaces/{self.namespace.name}/pods/{pod}/eviction"
        refusals = 0

        def is_accepted() -> bool:
            nonlocal refusals
            try:
                self.namespace.kubectl("create", "--raw", path, "-f", "-", stdin=eviction)
            except CommandFailure as error:
                refusals += "disruption budget" in str(error)
                raise
            return True

        until(f"the eviction of {pod}", is_accepted, interval=0.25)
        return refusals
