"""Saves the log of every container in a namespace, because a deleted pod takes its log along."""

import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from namespace import CommandFailure, Namespace


def started_containers(namespace: Namespace) -> Iterator[tuple[str, str, str]]:
    """Yields the pod, the container and a file name for each current run of a container."""
    for pod in namespace.get("pod")["items"]:
        name, status = pod["metadata"]["name"], pod["status"]
        for it in status.get("initContainerStatuses", []) + status.get("containerStatuses", []):
            state = it["state"].get("running") or it["state"].get("terminated") or {}
            if started := state.get("startedAt"):
                yield name, it["name"], f"{name}.{it['name']}.{started.replace(':', '')}.log"


@contextmanager
def saved_logs(namespace: Namespace, directory: Path) -> Iterator[None]:
    followers: dict[str, subprocess.Popen[bytes]] = {}
    stop = threading.Event()

    def follow() -> None:
        while not stop.wait(2):
            try:
                containers = list(started_containers(namespace))
            except CommandFailure as error:
                print(f"  cannot list the pods for their logs: {error}")
                continue
            for pod, container, file in containers:
                if file not in followers:
                    command = namespace.kubectl_command("logs", "--follow", "--timestamps", pod, "-c", container)
                    with (directory / file).open("wb") as log:
                        followers[file] = subprocess.Popen(command, stdout=log, stderr=log)

    thread = threading.Thread(target=follow)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
        for follower in followers.values():
            follower.terminate()
            follower.wait()
        (directory / "events.txt").write_text(namespace.kubectl("get", "events", "--sort-by=.lastTimestamp"))
        (directory / "pods.txt").write_text(namespace.kubectl("describe", "pod"))
