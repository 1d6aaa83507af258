"""A Kubernetes control plane on loopback, and a stand-in for the kubelet.

etcd, kube-apiserver and the StatefulSet controller are real. No container runs: `Container` executes
a Pod's command on the host, with the Pod's environment and volumes.
"""

import base64
import json
import os
import signal
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")
Object = dict[str, Any]

SERVER = "https://127.0.0.1:6443"
TOKEN = "test"
# Ignores the proxy variables of the environment.
DIRECT = urllib.request.ProxyHandler({})


def run(*command: str | Path, stdin: str = "", env: dict[str, str] | None = None) -> str:
    """Returns a command's output, or raises an AssertionError that contains it."""
    done = subprocess.run(
        command, input=stdin, env=env, capture_output=True, text=True, timeout=120, check=False
    )
    if done.returncode != 0:
        raise AssertionError(f"{command} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def eventually(attempt: Callable[[], T]) -> T:
    """Retries until the attempt returns a true value."""
    deadline = time.monotonic() + 120
    while True:
        try:
            result = attempt()
            assert result, f"timed out with the result {result!r}"
            return result
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def http_status(url: str, host: str | None = None, login: str | None = None) -> int:
    """Like the kubelet, does not verify the server's certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    opener = urllib.request.build_opener(DIRECT, urllib.request.HTTPSHandler(context=context))
    request = urllib.request.Request(url, headers={"Host": host} if host else {})
    if login:
        request.add_header("Authorization", f"Basic {base64.b64encode(login.encode()).decode()}")
    try:
        with opener.open(request, timeout=30) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def spawn(
    stack: ExitStack, log: Path, *command: str | Path, env: dict[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Starts a process that is killed when the stack closes."""
    with log.open("a") as output:
        process = subprocess.Popen(command, env=env, stdout=output, stderr=output)
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


class ControlPlane:
    """Sets KUBECONFIG, so that helm uses this control plane."""

    def __init__(self, stack: ExitStack, work: Path) -> None:
        self.work = work
        key, tokens, config = work / "accounts.key", work / "tokens", work / "kubeconfig"
        certificate = work / "certificates/apiserver.crt"
        run("openssl", "ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", key)
        tokens.write_text(f"{TOKEN},admin,admin,system:masters\n")
        cluster = {"server": SERVER, "certificate-authority": str(certificate)}
        settings = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
        }
        config.touch(0o600)
        config.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **settings}))
        os.environ["KUBECONFIG"] = str(config)
        os.environ["KUBECACHEDIR"] = str(work / "cache")

        spawn(stack, work / "etcd.log", "etcd", f"--data-dir={work}/etcd")
        spawn(
            stack,
            work / "apiserver.log",
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--cert-dir={certificate.parent}",
            f"--token-auth-file={tokens}",
            f"--service-account-issuer={SERVER}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        )
        context = eventually(lambda: ssl.create_default_context(cafile=certificate))
        self.http = urllib.request.build_opener(
            DIRECT, urllib.request.HTTPSHandler(context=context)
        )
        eventually(lambda: self.request("/readyz") == b"ok")
        spawn(
            stack,
            work / "controller-manager.log",
            "kube-controller-manager",
            f"--kubeconfig={config}",
            "--controllers=statefulset,serviceaccount",
            "--leader-elect=false",
            "--secure-port=0",
        )

    def request(self, path: str, body: Object | str | None = None, method: str | None = None) -> bytes:
        """A body that is a string is YAML."""
        kind = "yaml" if isinstance(body, str) else "json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
        text = json.dumps(body) if isinstance(body, dict) else body
        request = urllib.request.Request(SERVER + path, text and text.encode(), headers, method=method)
        with self.http.open(request, timeout=30) as response:
            return response.read()

    def get(self, namespace: str, resource: str, api: str = "api/v1") -> Object:
        return json.loads(self.request(f"/{api}/namespaces/{namespace}/{resource}"))

    def create_namespace(self, name: str) -> None:
        """The namespace admits only pods that meet the Restricted security standard."""
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.request("/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        eventually(lambda: self.get(name, "serviceaccounts/default"))

    def create_secret(self, namespace: str, name: str, entries: dict[str, str]) -> None:
        secret = {"metadata": {"name": name}, "stringData": entries}
        self.request(f"/api/v1/namespaces/{namespace}/secrets", secret)


class Container:
    """A Pod's container as a host process. Its paths move below `root`, its ports to `address`."""

    def __init__(self, plane: ControlPlane, pod: Object, container: Object, address: str) -> None:
        self.plane, self.pod, self.container, self.address = plane, pod, container, address
        self.namespace = pod["metadata"]["namespace"]
        self.root = plane.work / f"{self.namespace}-{pod['metadata']['name']}"
        self.log = self.root.with_suffix(".log")
        # Only the first mount of a volume counts.
        self.mounts = {it["name"]: it["mountPath"] for it in reversed(container.get("volumeMounts", []))}
        for volume in pod["spec"].get("volumes", []):
            if volume["name"] in self.mounts:
                directory = Path(self.placed(self.mounts[volume["name"]]))
                directory.mkdir(parents=True, exist_ok=True)
                for file, text in self.files_of(volume).items():
                    (directory / file).write_text(self.placed(text))

    def environment(self) -> dict[str, str]:
        """Like the kubelet, reads ConfigMaps and Secrets anew for each start."""
        env = {"PATH": os.environ["PATH"]}
        for source in self.container.get("envFrom", []):
            env |= self.files_of({"secret": {"secretName": source["secretRef"]["name"]}})
        for variable in self.container.get("env", []):
            value = self.value_of(variable)
            if value is not None:
                env[variable["name"]] = self.placed(value)
        return env

    def value_of(self, variable: Object) -> str | None:
        match variable.get("valueFrom"):
            case None:
                return variable.get("value", "").replace("$$", "$")
            case {"fieldRef": {"fieldPath": "metadata.name"}}:
                return self.pod["metadata"]["name"]
            case {"fieldRef": {"fieldPath": "spec.nodeName"}}:
                return "node"
            case {"fieldRef": {"fieldPath": path}} if path.startswith("metadata.annotations['"):
                return self.pod["metadata"]["annotations"][path.split("'")[1]]
            case {"resourceFieldRef": {"resource": "requests.memory"}}:
                mebibytes = self.container["resources"]["requests"]["memory"].removesuffix("Mi")
                return str(int(mebibytes) << 20)
            case {"configMapKeyRef": source}:
                return self.files_of({"configMap": source}).get(source["key"])
            case {"secretKeyRef": source}:
                return self.files_of({"secret": source}).get(source["key"])
        raise AssertionError(variable)

    def files_of(self, volume: Object) -> dict[str, str]:
        match volume:
            case {"configMap": source}:
                return self.data(f"configmaps/{source['name']}", source)
            case {"secret": source}:
                data = self.data(f"secrets/{source.get('secretName') or source['name']}", source)
                files = {name: base64.b64decode(it).decode() for name, it in data.items()}
                return {it["path"]: files[it["key"]] for it in source.get("items", [])} or files
            case {"projected": {"sources": sources}}:
                return {name: text for it in sources for name, text in self.files_of(it).items()}
        assert "persistentVolumeClaim" in volume or "emptyDir" in volume, volume
        return {}

    def data(self, resource: str, source: Object) -> dict[str, str]:
        try:
            return self.plane.get(self.namespace, resource)["data"]
        except urllib.error.HTTPError as error:
            if error.code == 404 and source.get("optional"):
                return {}
            raise

    def placed(self, text: str) -> str:
        for path in self.mounts.values():
            text = text.replace(path, f"{self.root}{path}")
        return text.replace("://:", f"://{self.address}:").replace("0.0.0.0", self.address)

    def command(self) -> list[str]:
        words = self.container["command"] + self.container.get("args", [])
        return [self.placed(it.replace("$$", "$")) for it in words]

    def complete(self) -> str:
        """Runs the container to its end, and returns its output."""
        return run(*self.command(), env=self.environment())


class Process(Container):
    """The container of a node."""

    def __init__(self, plane: ControlPlane, namespace: str, name: str, address: str) -> None:
        pod = eventually(lambda: plane.get(namespace, f"pods/{name}"))
        spec = pod["spec"]
        (container,) = spec["containers"]
        super().__init__(plane, pod, container, address)

        # Cluster DNS has this name only if a headless Service selects the Pod, ready or not.
        service = plane.get(namespace, f"services/{spec['subdomain']}")["spec"]
        assert service["clusterIP"] == "None" and service["publishNotReadyAddresses"]
        assert service["selector"].items() <= self.pod["metadata"]["labels"].items()
        self.host = f"{spec['hostname']}.{spec['subdomain']}.{namespace}.svc.cluster.local"
        self.add_host(self.host)

    def add_host(self, name: str) -> None:
        with (self.plane.work / "hosts").open("a") as hosts:
            hosts.write(f"{self.address} {name}\n")

    def port(self, name: str) -> int:
        (port,) = (it["containerPort"] for it in self.container["ports"] if it["name"] == name)
        return port

    def start(self, stack: ExitStack) -> None:
        for container in self.pod["spec"].get("initContainers", []):
            Container(self.plane, self.pod, container, self.address).complete()
        self.process = spawn(stack, self.log, *self.command(), env=self.environment())

    def stop(self) -> int:
        """Terminates the process as the kubelet does, and returns its exit code."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(120)

    def probe(self, name: str) -> int:
        """Returns the HTTP status of a probe, such as readinessProbe."""
        get = self.container[name]["httpGet"]
        url = f"{get['scheme']}://{self.address}:{self.port(get['port'])}{get['path']}"
        return http_status(url)

    def exec(self, command: str) -> str:
        """Like `kubectl exec`."""
        directory = self.placed(self.container["workingDir"])
        return run("env", "-C", directory, "sh", "-c", command, env=self.environment())
