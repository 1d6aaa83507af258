"""What the tests of the Helm chart share."""

import atexit
import functools
import json
import os
import unittest
import uuid
from contextlib import ExitStack
from pathlib import Path

from kubernetes import Container, ControlPlane, Object, Process, eventually, run

REPOSITORY = Path(__file__).resolve().parents[2]
CHART = REPOSITORY / "docker/helm/kelda"
WORK = Path(os.environ["WORK"])


@functools.cache
def control_plane() -> ControlPlane:
    stack = ExitStack()
    atexit.register(stack.close)
    return ControlPlane(stack, WORK)


class ChartCase(unittest.TestCase):
    plane: ControlPlane

    @classmethod
    def setUpClass(cls) -> None:
        cls.plane = control_plane()

    def setUp(self) -> None:
        self.stack = ExitStack()
        self.addCleanup(self.stack.close)

    def deploy(self, namespace: str, values: Object) -> str:
        """Skips the hooks, which need a kubelet. `hook` prepares them instead."""
        command = ["helm", "upgrade", "--install", "--no-hooks", "-n", namespace, "kelda", str(CHART)]
        return run(*command, "--reset-values", "-f", "-", stdin=json.dumps(values))

    def assert_refused(self, namespace: str, values: Object, reason: str) -> None:
        with self.subTest(values), self.assertRaisesRegex(AssertionError, reason):
            self.deploy(namespace, values)

    def stateful_set(self, namespace: str) -> Object:
        return self.plane.get(namespace, "statefulsets/kelda", "apis/apps/v1")["spec"]

    def node(self, namespace: str, ordinal: int) -> Process:
        return Process(self.plane, namespace, f"kelda-{ordinal}", f"127.0.0.{ordinal + 2}")

    def start(self, nodes: list[Process]) -> None:
        for node in nodes:
            node.start(self.stack)
        for node in nodes:
            eventually(lambda node=node: node.probe("readinessProbe") == 200)

    def kcat(self, namespace: str, node: Process) -> list[str]:
        """A command that bootstraps from the client Service, which routes to this node."""
        service = self.plane.get(namespace, "services/kelda")["spec"]
        port = service["ports"][0]
        self.assertLessEqual(service["selector"].items(), node.pod["metadata"]["labels"].items())
        self.assertEqual(node.port(port["targetPort"]), port["port"])
        host = f"kelda.{namespace}.svc.cluster.local"
        node.add_host(host)
        return ["kcat", "-b", f"{host}:{port['port']}"]

    def hook(self, namespace: str, template: str, values: Object) -> dict[str, Container]:
        """The containers of the Job in a template. As in a rollback, the rendering sees no cluster."""
        command = ["helm", "template", "-n", namespace, "kelda", str(CHART), "-f", "-"]
        text = run(*command, "-s", f"templates/{template}.yaml", stdin=json.dumps(values))
        (job,) = (it for it in text.split("\n---\n") if "\nkind: Job\n" in it)
        path = f"/apis/batch/v1/namespaces/{namespace}/jobs?dryRun=All&fieldValidation=Strict"
        pod = json.loads(self.plane.request(path, job))["spec"]["template"]
        pod["metadata"]["name"] = f"{template}-{uuid.uuid4().hex}"
        pod = json.loads(self.plane.request(f"/api/v1/namespaces/{namespace}/pods?dryRun=All", pod))
        return {it["name"]: Container(self.plane, pod, it, "127.0.0.1") for it in pod["spec"]["containers"]}
