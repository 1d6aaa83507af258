"""A temporary namespace on the given cluster, and the kubectl and helm commands that act in it."""

import json
import os
import secrets
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

Json = dict[str, Any]
T = TypeVar("T")
PATIENCE_SECONDS = 300


class Failure(Exception):
    """A check failed."""


class CommandFailure(Failure):
    """A command exited with an error."""


def require(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def until(what: str, probe: Callable[[], T | None], seconds: float = PATIENCE_SECONDS, interval: float = 1) -> T:
    """Polls until the probe returns a true value. A failed command counts as a false one."""
    deadline = time.monotonic() + seconds
    while True:
        reason = ""
        try:
            if value := probe():
                return value
        except CommandFailure as error:
            reason = f": {error}"
        require(time.monotonic() < deadline, f"timed out waiting for {what}{reason}")
        time.sleep(interval)


def environment() -> dict[str, str]:
    """Omits the variables that would direct helm to another server than that of the context."""
    return {name: value for name, value in os.environ.items() if not name.startswith("HELM_KUBE")}


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, text=True, capture_output=True, env=environment(), check=False)
    if done.returncode != 0:
        words = " ".join(map(str, command))
        raise CommandFailure(f"`{words}` exited with {done.returncode}: {done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


def is_ready(pod: Json) -> bool:
    conditions = pod["status"].get("conditions", [])
    return "deletionTimestamp" not in pod["metadata"] and any(
        it["type"] == "Ready" and it["status"] == "True" for it in conditions
    )


@dataclass(frozen=True)
class Namespace:
    kubeconfig: Path
    context: str
    name: str

    def kubectl_command(self, *arguments: str) -> list[str]:
        return ["kubectl", f"--kubeconfig={self.kubeconfig}", f"--context={self.context}", "-n", self.name, *arguments]

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return run(*self.kubectl_command(*arguments), stdin=stdin)

    def helm(self, *arguments: str, stdin: str = "") -> str:
        target = [f"--kubeconfig={self.kubeconfig}", f"--kube-context={self.context}", "-n", self.name]
        return run("helm", *target, *arguments, stdin=stdin)

    def get(self, *arguments: str) -> Json:
        found: Json = json.loads(self.kubectl("get", *arguments, "-o", "json"))
        return found

    def apply(self, kind: str, name: str, labels: Json | None = None, **fields: object) -> None:
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "labels": labels or {}}, **fields}
        self.kubectl("apply", "--server-side", "-f", "-", stdin=json.dumps(manifest))

    def start_pod(self, name: str, container: Json, **spec: object) -> None:
        """Starts a pod with one container that meets the Restricted standard, unless `spec` says otherwise."""
        defaults = {
            "name": "main",
            "imagePullPolicy": "IfNotPresent",
            "resources": {"requests": {"cpu": "50m"}},
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }
        user = {"runAsNonRoot": True, "runAsUser": 1000, "fsGroup": 1000, "seccompProfile": {"type": "RuntimeDefault"}}
        fixed = {"restartPolicy": "Never", "automountServiceAccountToken": False, "enableServiceLinks": False}
        self.apply("Pod", name, {"app": name}, spec={**fixed, "securityContext": user, "containers": [defaults | container], **spec})

    def enforce(self, standard: str) -> None:
        self.kubectl("label", "--overwrite", "namespace", self.name, f"pod-security.kubernetes.io/enforce={standard}")


@contextmanager
def temporary_namespace(kubeconfig: Path, context: str) -> Iterator[Namespace]:
    namespace = Namespace(kubeconfig, context, f"kelda-test-{secrets.token_hex(4)}")
    # This fails if the name is taken, so the deletion below cannot hit another's namespace.
    namespace.kubectl("create", "namespace", namespace.name)
    try:
        namespace.enforce("restricted")
        until("the namespace's ServiceAccount", lambda: namespace.get("serviceaccount", "default"))
        yield namespace
    finally:
        try:
            # With their own grace period, the brokers would wait for a safe stop.
            namespace.kubectl("delete", "statefulset", "--all", "--cascade=orphan")
            namespace.kubectl("delete", "pod", "--all", "--grace-period=1", "--wait=false")
            # A release can own objects outside its namespace, such as a ClusterRole.
            for release in namespace.helm("list", "--short", "--deployed", "--failed", "--pending").split():
                namespace.helm("uninstall", release)
        finally:
            namespace.kubectl("delete", "namespace", namespace.name, f"--timeout={PATIENCE_SECONDS}s")
