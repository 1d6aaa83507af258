"""A client outside the pod network, with TLS, SCRAM and ACLs."""

import base64
import ipaddress
import secrets
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from load import PARTITIONS, TOPIC, Client, Load
from namespace import Json, require, run, until
from release import Release
from scenario import Scenario

NEW_KEY = ("openssl", "req", "-x509", "-days", "2", "-newkey", "rsa:2048", "-nodes")
Address = tuple[str, int]


def alternative_name(host: str) -> str:
    try:
        return f"IP:{ipaddress.ip_address(host)}"
    except ValueError:
        return f"DNS:{host}"


def issue_certificate(release: Release, directory: Path, outside: Iterable[str]) -> str:
    """Stores the nodes' certificate in the Secret kelda-tls, and returns it."""
    hosts = [release.host, f"*.kelda-nodes.{release.namespace.name}.svc.cluster.local", *sorted(outside)]
    extensions = [
        "basicConstraints=critical,CA:FALSE",
        "extendedKeyUsage=serverAuth,clientAuth",
        f"subjectAltName={','.join(map(alternative_name, hosts))}",
    ]
    certificate = run(
        *NEW_KEY, "-subj", "/CN=kelda", "-CA", directory / "ca.crt", "-CAkey", directory / "ca.key",
        "-keyout", directory / "tls.key", *(word for it in extensions for word in ("-addext", it)),
    )
    files = {"ca.crt": (directory / "ca.crt").read_text(), "tls-combined.pem": (directory / "tls.key").read_text() + certificate}
    release.namespace.apply("Secret", "kelda-tls", data={name: base64.b64encode(it.encode()).decode() for name, it in files.items()})
    return certificate


def node_address(node: Json) -> str:
    addresses = {it["type"]: it["address"] for it in reversed(node["status"]["addresses"])}
    return str(addresses.get("ExternalIP") or addresses["InternalIP"])


def outside_address(release: Release, service_name: str, pod: str) -> Address | None:
    """Returns where a Service is reached from outside. For a NodePort, that is the node of `pod`."""
    service = release.namespace.get("service", service_name)
    port = service["spec"]["ports"][0]
    if service["spec"]["type"] == "NodePort":
        node = release.namespace.get("pod", pod)["spec"].get("nodeName")
        return (node_address(release.namespace.get("node", node)), port["nodePort"]) if node else None
    ingress = service["status"]["loadBalancer"].get("ingress")
    return (ingress[0].get("hostname") or ingress[0]["ip"], port["port"]) if ingress else None


def await_address(release: Release, service: str, pod: str) -> Address:
    return until(f"the address of the Service {service}", lambda: outside_address(release, service, pod))


def provisioning() -> Json:
    names = {"topics": [TOPIC], "groups": ["check"], "transactionalIds": ["load-"]}
    return {
        "topics": [{"name": TOPIC, "partitions": PARTITIONS, "replicationFactor": 3}],
        "users": [{"name": "shop", "passwordSecret": {"name": "shop", "key": "password"}}],
        "acls": [{"principal": "shop", "producer": True, "consumer": True, "prefixed": True, **names}],
    }


def external(scenario: Scenario, service_type: str) -> None:
    namespace, scratch, release = scenario.namespace, scenario.scratch, scenario.release()
    run(*NEW_KEY, "-subj", "/CN=Test CA", "-keyout", scratch / "ca.key", "-out", scratch / "ca.crt")
    # A replaced pod can move to any node.
    hosts = {node_address(it) for it in namespace.get("node")["items"]} if service_type == "NodePort" else set()
    issue_certificate(release, scratch, hosts)
    release.install({
        **scenario.image.values(),
        "tls": {"enabled": True, "secretName": "kelda-tls"},
        "sasl": {"enabled": True},
        "authorization": {"enabled": True},
        "external": {"enabled": True, "type": service_type},
    })
    bootstrap = await_address(release, "kelda-external", "kelda-0")
    brokers = [await_address(release, f"kelda-{it}-external", f"kelda-{it}") for it in range(3)]
    if service_type == "LoadBalancer":
        # These addresses are known only now. The nodes load the new certificate without a restart.
        certificate = issue_certificate(release, scratch, {host for host, _ in [bootstrap, *brokers]})
        read = ("-c", "kelda", "--", "cat", "/etc/kelda/tls/tls-combined.pem")
        until("the new certificate", lambda: all(certificate in namespace.kubectl("exec", f"kelda-{it}", *read) for it in range(3)))
    release.await_healthy()

    password = secrets.token_hex(16)
    namespace.apply("Secret", "shop", stringData={"password": password})
    with release.keeping_pods():
        release.upgrade({"provisioning": provisioning()})

    # The client has its node's network and name servers, which the Restricted standard forbids.
    namespace.enforce("privileged")
    host, port = bootstrap
    connection = {
        "bootstrap.servers": f"[{host}]:{port}" if ":" in host else f"{host}:{port}",
        "security.protocol": "SASL_SSL",
        "ssl.ca.pem": (scratch / "ca.crt").read_text(),
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "shop",
        "sasl.password": password,
    }
    client = Client(namespace, scenario.client_image, connection, {"hostNetwork": True, "dnsPolicy": "Default"})
    [reply] = client.run("brokers")
    require(sorted(map(tuple, reply.get("brokers", []))) == sorted(brokers), f"the client got {reply} instead of {brokers}")
    [reply] = replace(client, connection={**connection, "sasl.password": "wrong"}).run("brokers")
    require("refused" in reply, "a wrong password was accepted")
    print(f"  the brokers advertise {', '.join(f'{host}:{port}' for host, port in brokers)}, and refuse a wrong password")

    load = Load(client)
    with load.step("config change"), release.replacing_all_pods():
        release.upgrade({"config": {"log.retention.hours": 72}})
    load.finish()


def node_port(scenario: Scenario) -> None:
    external(scenario, "NodePort")


def load_balancer(scenario: Scenario) -> None:
    external(scenario, "LoadBalancer")
