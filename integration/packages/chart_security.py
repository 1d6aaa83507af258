"""Tests of what the Helm chart protects by default, and after a slip in its values. They only render it."""

import json
import re
import unittest
from collections.abc import Iterator

from chart_case import CHART
from kubernetes import Object, run

TLS = ["tls.enabled=true", "tls.secretName=kelda-tls"]
ISSUED = ["tls.enabled=true", "tls.certManager.enabled=true", "tls.certManager.issuerRef.name=ca"]
ACLS = ["authorization.enabled=true"]
SCRAM = [*TLS, "sasl.enabled=true", *ACLS]
SECURED = [TLS, SCRAM, [*TLS, "sasl.enabled=true", "authorization.enabled=false"], [*ISSUED, "tls.clientAuth=required", *ACLS]]
# Any text is valid here. A name that does not exist keeps the pods from starting.
FREE_TEXT = ("tls.secretName", "tls.certManager.issuerRef.name")


def render(lines: list[str]) -> str:
    return run("helm", "template", "kelda", CHART, *(f"--set={it}" for it in lines))


def slips(lines: list[str]) -> Iterator[list[str]]:
    """The values without each line and each section, and with a letter missing in each word."""
    for section in {it.split(".")[0] for it in lines if len(lines) > len(TLS)}:
        yield [it for it in lines if not it.startswith(section)]
    for index, line in enumerate(lines):
        before, after = lines[:index], lines[index + 1 :]
        yield before + after
        for word in re.finditer(r"[^.=]+", line.split("=")[0] if line.startswith(FREE_TEXT) else line):
            yield [*before, line[: word.end() - 1] + line[word.end() :], *after]


def peers(lines: list[str]) -> dict[int, list[Object]] | None:
    """The peers that the NetworkPolicy admits to the client port and the admin port."""
    policy = next((it for it in render(lines).split("\n---\n") if "\nkind: NetworkPolicy\n" in it), None)
    return policy and {
        int(port): json.loads(admitted) for admitted, port in re.findall(r"from: (\[.*)\s+ports:\D+(\d+)", policy)
    }


class Security(unittest.TestCase):
    def test_no_slip_in_secured_values_renders(self) -> None:
        for lines in SECURED:
            render(lines)
            for slipped in {tuple(it) for it in slips(lines)}:
                with self.subTest(slipped), self.assertRaisesRegex(AssertionError, "schema|execution error"):
                    render(list(slipped))

    def test_a_protection_can_be_declined_explicitly(self) -> None:
        self.assertNotIn("authorizer.class.name", render([*SCRAM, "authorization.enabled=false"]))
        self.assertNotIn("SASL_SSL", render([*SCRAM, "sasl.enabled=false"]))
        self.assertNotIn("CLIENT:SSL", render([*TLS, "tls.enabled=false"]))
        self.assertIsNone(peers(["networkPolicy.enabled=false"]))

    def test_without_logins_only_the_own_namespace_is_admitted(self) -> None:
        own: list[Object] = [{"podSelector": {}}]
        for lines in [[], TLS, [*TLS, *ACLS, "tls.clientAuth=requested"]]:
            self.assertEqual(peers(lines), {9092: own, 9404: own}, lines)
        self.assertIsNone(peers(SCRAM))
        listed = peers([*SCRAM, "networkPolicy.clients[0].ipBlock.cidr=192.0.2.0/24"])
        self.assertEqual(listed, {9092: [{"ipBlock": {"cidr": "192.0.2.0/24"}}], 9404: own})

        monitored = peers(["monitoring.serviceMonitor.enabled=true"]) or {}
        self.assertEqual(monitored[9092], own)
        self.assertIn("prometheus", monitored[9404][1]["podSelector"]["matchExpressions"][0]["values"])

    def test_the_nodes_and_the_monitor_share_a_given_login(self) -> None:
        entries = ["username.name=own", "username.key=u", "password.name=own", "password.key=p"]
        given = [f"monitoring.endpoint.basicAuth.{it}" for it in entries]
        text = render([*SCRAM, *given, "monitoring.podMonitor.enabled=true"])
        self.assertNotIn("kelda-monitor", text)
        self.assertIn('secretKeyRef: {name: "own", key: "p", optional: false}', text)
        self.assertIn('"password":{"key":"p","name":"own"}', text)
