"""Tests of the Helm chart's hooks, whose containers run as host processes."""

import json

from chart_case import ChartCase
from kubernetes import Object, eventually

SINGLE = {"replicas": 1, "controllers": 1}


class Jobs(ChartCase):
    def check(self, namespace: str, values: Object) -> str:
        return "".join(it.complete() for it in self.hook(namespace, "check", values).values())

    def assert_check_fails(self, namespace: str, values: Object, reason: str) -> None:
        # The error also quotes the script, so only the text after it counts.
        with self.subTest(values), self.assertRaisesRegex(AssertionError, f"(?s)failed:\n.*{reason}"):
            self.check(namespace, values)

    def test_the_check_refuses_settings_that_would_not_start(self) -> None:
        self.plane.create_namespace("settings")
        external = {"enabled": True, "allowUnauthenticated": True}
        self.assertNotIn("not validated", self.check("settings", {"external": external}))
        self.check("settings", {"separateControllers": {"enabled": True}, "external": external})
        self.assert_check_fails("settings", {"config": {"log.retention.hours": "7d"}}, "7d")
        self.assert_check_fails("settings", {"env": [{"name": "KAFKA_NUM_PARTITIONS", "value": "many"}]}, "many")
        self.assert_check_fails("settings", {"tls": {"enabled": True, "secretName": "typo"}}, "/etc/kelda/tls/")
        issued = {"enabled": True, "certManager": {"enabled": True, "issuerRef": {"name": "ca"}}}
        self.assertIn("only after this check", self.check("settings", {"tls": issued}))
        self.assert_check_fails("settings", {"tls": issued, "config": {"log.retention.hours": "7d"}}, "7d")

    def test_the_check_refuses_a_misspelt_name(self) -> None:
        self.plane.create_namespace("names")
        issued = {"enabled": True, "certManager": {"enabled": True, "issuerRef": {"name": "ca"}}}
        self.assert_check_fails("names", {"config": {"kelda.admin.usernme": "ops"}}, "usernme")
        self.assert_check_fails("names", {"tls": issued, "config": {"ssl.client.aut": "required"}}, "client.aut")
        self.assert_check_fails("names", {"env": [{"name": "KELDA_ADMIN_USERNME", "value": "ops"}]}, "USERNME")

    def test_the_check_needs_the_cluster_only_to_remove_a_broker(self) -> None:
        self.plane.create_namespace("removal")
        two = {"replicas": 2, "controllers": 1}
        self.deploy("removal", two)
        self.check("removal", two)
        self.assert_check_fails("removal", {"replicas": 3}, "must stay 1 combined")

        nodes = [self.node("removal", ordinal) for ordinal in range(2)]
        self.start(nodes)
        nodes[0].exec("kelda topic create orders --partitions 2 --replication-factor 1")
        self.assert_check_fails("removal", {**SINGLE, "decommissioned": [1]}, "kelda broker decommission 1")
        nodes[0].exec("kelda broker decommission 1 --execute --max-disk-percent 100")
        eventually(lambda: self.check("removal", SINGLE) is not None)

    def test_provisioning_converges_and_deletes_nothing(self) -> None:
        self.plane.create_namespace("declared")
        self.plane.create_secret("declared", "login", {"password": "first $(secret)"})
        config = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
        config["super.users"] = "User:ANONYMOUS"

        def provision(declared: Object) -> None:
            values = {**SINGLE, "config": config, "sasl": {"enabled": False}, "provisioning": declared}
            self.deploy("declared", values)
            self.hook("declared", "provisioning", values)["provision"].complete()

        def state() -> list[Object]:
            commands = ["topic describe orders", "user list", "acl list", "quota list"]
            return [json.loads(node.exec(f"kelda {it} --json")) for it in commands]

        self.deploy("declared", {**SINGLE, "config": config})
        node = self.node("declared", 0)
        self.start([node])
        user = "-o'b $(false) `false`; $$"
        declared = {
            "topics": [{"name": "orders", "partitions": 2, "config": {"retention.bytes": 107374182400}}],
            "users": [{"name": user, "passwordSecret": {"name": "login"}}],
            "acls": [{"principal": user, "consumer": True, "topics": ["orders"], "groups": ["*"]}],
            "quotas": [{"user": user, "defaultClientId": True, "config": {"producer_byte_rate": "1MiB"}}],
        }
        provision(declared)
        (topic,), *others = first = state()
        self.assertEqual((len(topic["partitions"]), topic["configs"]), (2, {"retention.bytes": "107374182400"}))
        for listing in others:
            self.assertIn(user, json.dumps(listing))
        provision(declared)
        self.assertEqual(state(), first)

        provision({"topics": [{"name": "orders", "partitions": 3, "config": {"retention.ms": "1h"}}]})
        (topic,), *kept = state()
        self.assertEqual(len(topic["partitions"]), 3)
        self.assertEqual(topic["configs"], {"retention.bytes": "107374182400", "retention.ms": "3600000"})
        self.assertEqual(kept, others)

        with self.assertRaisesRegex(AssertionError, "(?s)cannot be lowered to 1.*replication factor 1, not 2"):
            provision({"topics": [{"name": "orders", "partitions": 1, "replicationFactor": 2}, {"name": "later"}]})
        self.assertIn("later", node.exec("kelda topic list"))
