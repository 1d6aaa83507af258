"""Tests of the Helm chart with running brokers. Run them through chart.sh, which provides a private network."""

import json
from pathlib import Path

from chart_case import WORK, ChartCase
from kubernetes import Process, eventually, http_status, run


class Chart(ChartCase):
    def test_a_cluster_forms_grows_and_shrinks(self) -> None:
        self.plane.create_namespace("plain")
        config = {"log.retention.bytes": 107374182400, "kelda.cores": 1, "broker.rack": "a\\b"}
        self.assertIn("can read and delete all data", self.deploy("plain", {"config": config}))
        nodes = [self.node("plain", ordinal) for ordinal in range(3)]

        # A node without a quorum must not be restarted, and must not get clients.
        nodes[0].start(self.stack)
        eventually(lambda: nodes[0].probe("startupProbe") == 200)
        self.assertEqual(nodes[0].probe("livenessProbe"), 200)
        self.assertEqual(nodes[0].probe("readinessProbe"), 503)
        self.start(nodes[1:])
        eventually(lambda: nodes[0].probe("readinessProbe") == 200)

        template = self.stateful_set("plain")["template"]
        self.deploy("plain", {"config": config, "replicas": 4})
        self.assertEqual(self.stateful_set("plain")["template"], template)
        nodes.append(self.node("plain", 3))
        self.start(nodes[3:])

        nodes[0].exec("kelda topic create orders --partitions 4")
        kcat = self.kcat("plain", nodes[3])
        run(*kcat, "-P", "-t", "orders", "-X", "acks=all", stdin="one\n")
        metadata = json.loads(run(*kcat, "-LJ", "-t", "orders"))
        advertised = {broker["id"]: broker["name"] for broker in metadata["brokers"]}
        self.assertEqual(advertised, {i: f"{it.host}:9092" for i, it in enumerate(nodes)})
        partitions = metadata["topics"][0]["partitions"]
        self.assertEqual([len(it["replicas"]) for it in partitions], [3] * 4)
        described = nodes[0].exec(
            "kafka-configs --bootstrap-server 127.0.0.2:9092 --describe --all --broker 0"
        )
        self.assertIn(" log.retention.bytes=107374182400 ", described)
        self.assertIn(" broker.rack=a\\b ", described)

        # Only a port forward reaches the console of a cluster without authentication.
        console = f"http://{nodes[0].address}:9404/console"
        self.assertEqual(http_status(console), 403)
        self.assertEqual(http_status(console, host="localhost:9404"), 200)

        # The documented steps to scale down. The disk of this machine may be nearly full.
        decommission = "kelda broker decommission 3 --execute --max-disk-percent 100"
        nodes[0].exec(decommission)
        self.deploy("plain", {"config": config, "decommissioned": [3]})
        self.assertEqual(nodes[3].stop(), 0)
        self.assertIn("Unregistered broker 3", nodes[0].exec(decommission))
        eventually(lambda: nodes[0].exec("kelda cluster status"))

        kcat[-1] = f"{nodes[0].host}:9092"
        self.assertEqual(nodes[1].stop(), 0)
        self.start(nodes[1:2])
        self.assertEqual(run(*kcat, "-qe", "-G", "group", "-o", "beginning", "orders"), "one\n")

    def test_a_single_node_serves_a_group(self) -> None:
        self.plane.create_namespace("single")
        config = {"group.initial.rebalance.delay.ms": 0}
        self.deploy("single", {"replicas": 1, "controllers": 1, "config": config})
        node = self.node("single", 0)
        self.start([node])
        kcat = self.kcat("single", node)
        run(*kcat, "-P", "-t", "orders", stdin="one\n")
        self.assertEqual(run(*kcat, "-qe", "-G", "group", "-o", "beginning", "orders"), "one\n")

    def test_the_schema_registry_is_opt_in(self) -> None:
        self.plane.create_namespace("schemas")
        values = {"replicas": 1, "controllers": 1}
        self.deploy("schemas", values)
        self.assertEqual(len(self.plane.get("schemas", "services/kelda")["spec"]["ports"]), 1)
        tls = {"enabled": True, "secretName": "tls", "clientAuth": "required"}
        both = {"tls": tls, "sasl": {"enabled": True}, "schemaRegistry": {"enabled": True}}
        both["authorization"] = {"enabled": True}
        self.assert_refused("schemas", {**values, **both}, "a password and a certificate")

        self.plane.create_namespace("registry")
        notes = self.deploy("registry", {**values, "schemaRegistry": {"enabled": True}})
        _, port = self.plane.get("registry", "services/kelda")["spec"]["ports"]
        self.assertIn(f"http://kelda.registry.svc.cluster.local:{port['port']}", notes)
        node = self.node("registry", 0)
        self.start([node])
        url = f"http://{node.address}:{node.port(port['targetPort'])}/subjects"
        eventually(lambda: http_status(url, host="kelda.registry.svc.cluster.local:8081") == 200)
        self.assertEqual(http_status(url, host="kelda.registry:8081"), 200)
        self.assertEqual(http_status(url, host="site.example:8081"), 421)

    def test_tls_sasl_and_acls_protect_every_listener(self) -> None:
        self.plane.create_namespace("secure")
        ca, key, certificate = WORK / "ca.crt", WORK / "tls.key", WORK / "tls.crt"
        new = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256".split()
        run(*new, "-subj", "/CN=ca", "-keyout", WORK / "ca.key", "-out", ca)
        names = "DNS:kelda.secure.svc.cluster.local,DNS:*.kelda-nodes.secure.svc.cluster.local"
        run(
            *(*new, "-subj", "/CN=kelda", "-keyout", key, "-out", certificate),
            *("-CA", ca, "-CAkey", WORK / "ca.key"),
            *("-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"),
        )
        combined = key.read_text() + certificate.read_text()
        entries = {"ca.crt": ca.read_text(), "tls-combined.pem": combined}
        self.plane.create_secret("secure", "kelda-tls", entries)
        values = {
            "tls": {"enabled": True, "secretName": "kelda-tls"},
            "sasl": {"enabled": True},
            "authorization": {"enabled": True},
            "schemaRegistry": {"enabled": True},
        }
        self.assertNotIn("can read and delete all data", self.deploy("secure", values))
        nodes = [self.node("secure", ordinal) for ordinal in range(3)]
        self.start(nodes)

        self.assertEqual(nodes[0].container["readinessProbe"]["httpGet"]["scheme"], "HTTPS")
        eventually(lambda: nodes[0].exec("kelda cluster status"))
        nodes[0].exec("kelda topic create orders && kelda topic create private")
        password = nodes[1].exec("kelda user create shop --generate").strip()
        nodes[2].exec("kelda acl allow shop --producer --consumer --topic orders --group shop")
        trust = ["-m", "2", "-X", f"ssl.ca.location={ca}"]
        kcat = [*self.kcat("secure", nodes[0]), *trust, "-X", "security.protocol=SASL_SSL"]
        kcat += ["-X", "sasl.mechanism=SCRAM-SHA-512", "-X", "sasl.username=shop"]
        shop = [*kcat, "-X", f"sasl.password={password}"]
        eventually(lambda: run(*shop, "-P", "-t", "orders", stdin="one\n") == "")
        self.assertEqual(eventually(lambda: run(*shop, "-Cqe", "-t", "orders")), "one\n")

        with self.assertRaisesRegex(AssertionError, "Topic authorization failed"):
            run(*shop, "-Cqe", "-t", "private")
        with self.assertRaisesRegex(AssertionError, "Authentication failed"):
            run(*kcat, "-X", "sasl.password=wrong", "-L")
        self.assertEqual(http_status(f"https://{nodes[0].address}:8081/subjects"), 401)

        # The generated login survives an upgrade, and the audit log is in the pod's log.
        self.deploy("secure", values)
        login = nodes[0].files_of({"secret": {"name": "kelda-monitor"}})
        metrics = f"https://{nodes[0].address}:9404/metrics"
        self.assertEqual(http_status(metrics), 401)
        self.assertEqual(http_status(metrics, login=f"{login['username']}:{login['password']}"), 200)
        eventually(lambda: '"event":"authorization"' in "".join(it.log.read_text() for it in nodes))

        # Another application's certificate from the same CA does not replace a password.
        other = WORK / "other.crt"
        run(
            *(*new, "-subj", "/CN=other", "-keyout", WORK / "other.key", "-out", other),
            *("-CA", ca, "-CAkey", WORK / "ca.key", "-addext", "basicConstraints=CA:FALSE"),
        )
        (WORK / "other.pem").write_text((WORK / "other.key").read_text() + other.read_text())
        listing = f"kelda topic list --timeout 2 -X ssl.keystore.location={WORK / 'other.pem'}"
        with self.assertRaisesRegex(AssertionError, "closed"):
            nodes[0].exec(listing)

        for name in ["internal", "controller"]:
            address = f"{nodes[0].host}:{nodes[0].port(name)}"
            with self.assertRaisesRegex(AssertionError, "certificate required"):
                run("kcat", "-b", address, *trust, "-X", "security.protocol=SSL", "-L")

    def test_tiered_storage_takes_its_keys_from_a_secret(self) -> None:
        self.plane.create_namespace("tiered")
        keys = {"AWS_ACCESS_KEY_ID": "test-access", "AWS_SECRET_ACCESS_KEY": "test-secret"}
        self.plane.create_secret("tiered", "keys", keys)
        # A node needs keys in order to send a request to its store, which does not exist here.
        url = "s3://bucket/prefix?region=test&endpoint=http://127.0.0.1:9000"
        values = {"replicas": 1, "controllers": 1, "tiered": {"url": url, "secretName": "keys"}}
        self.assert_refused("tiered", {"tiered": {"url": "s3://id:key@bucket"}}, "tiered.url")
        self.deploy("tiered", values)
        node = self.node("tiered", 0)
        node.start(self.stack)
        eventually(lambda: "cannot tell whether s3://bucket/prefix/" in node.log.read_text())
        self.assertNotEqual(node.probe("readinessProbe"), 200)

        self.deploy("tiered", {**values, "serviceAccountName": "kafka"})
        self.assertEqual(self.stateful_set("tiered")["template"]["spec"]["serviceAccountName"], "kafka")

    def test_a_mirror_finds_its_source_in_a_secret(self) -> None:
        self.plane.create_namespace("mirror")
        self.plane.create_secret("mirror", "sources", {"old.properties": "bootstrap.servers=127.0.0.1:9"})
        self.deploy("mirror", {"replicas": 1, "controllers": 1, "mirror": {"secretName": "sources"}})
        node = self.node("mirror", 0)
        self.start([node])
        self.assertIn("127.0.0.1:9", node.exec("kelda mirror check old 2>&1 || true"))

    def test_the_documented_steps_restore_a_topic_and_a_cluster(self) -> None:
        config = {
            "kelda.remote.storage.url": f"file://{WORK}/bucket",
            "kelda.backup.interval.ms": 500,
        }
        values = {"replicas": 1, "controllers": 1, "config": config}
        self.plane.create_namespace("lost")
        self.deploy("lost", values)
        node = self.node("lost", 0)
        self.start([node])
        run(*self.kcat("lost", node), "-P", "-t", "orders", stdin="one\n")
        command = "kelda restore server.properties --topic orders"
        eventually(lambda: "bytes to download for each replica 0" not in node.exec(command))
        node.exec(f"{command} --as copy --apply")
        self.assertEqual(node.exec("kelda consume copy --exit"), "one\n")
        self.assertEqual(node.stop(), 0)

        # Each namespace stands for one installation of the pod; they share its volume.
        volume = None
        for namespace, restore, text in [
            ("planned", {"enabled": True}, "Nothing was changed"),
            ("applied", {"enabled": True, "arguments": ["--apply"]}, "Restored node"),
        ]:
            self.plane.create_namespace(namespace)
            self.deploy(namespace, {**values, "restore": restore})
            node = self.node(namespace, 0)
            node.start(self.stack)
            eventually(lambda node=node, text=text: text in node.log.read_text())
            self.assertRaises(OSError, node.probe, "readinessProbe")
            node.stop()
            volume = Path(node.placed(node.mounts["data"]))
        self.plane.create_namespace("restored")
        self.deploy("restored", values)
        node = self.node("restored", 0)
        volume.replace(node.placed(node.mounts["data"]))
        self.start([node])
        self.assertEqual(run(*self.kcat("restored", node), "-Cqe", "-t", "orders"), "one\n")

    def test_separate_controllers_lead_the_brokers(self) -> None:
        self.plane.create_namespace("separate")
        values = {"controllers": 1, "separateControllers": {"enabled": True}}
        self.deploy("separate", {**values, "schemaRegistry": {"enabled": True}})
        controller = Process(self.plane, "separate", "kelda-controller-0", "127.0.0.9")
        brokers = [self.node("separate", ordinal) for ordinal in range(3)]
        self.start([controller, *brokers])
        status = json.loads(eventually(lambda: controller.exec("kelda cluster status --json")))
        self.assertEqual([it["id"] for it in status["quorum"]["voters"]], [1000])
        self.assertEqual([it["id"] for it in status["brokers"]], [0, 1, 2])

        labels = controller.pod["metadata"]["labels"].items()
        selector = self.plane.get("separate", "services/kelda")["spec"]["selector"]
        self.assertFalse(selector.items() <= labels)
        for name, selects in [("kelda", False), ("kelda-controller", True)]:
            budget = self.plane.get("separate", f"poddisruptionbudgets/{name}", "apis/policy/v1")
            self.assertEqual(budget["spec"]["selector"]["matchLabels"].items() <= labels, selects)
        self.assert_refused("separate", {"controllers": 1}, "separateControllers.enabled must stay true")

    def test_an_external_client_gets_the_external_address(self) -> None:
        self.plane.create_namespace("outside")
        external = {"enabled": True, "allowUnauthenticated": True, "type": "LoadBalancer"}
        values = {"replicas": 1, "controllers": 1, "external": {**external, "host": "k{id}.test"}}
        self.deploy("outside", values)
        node = self.node("outside", 0)
        node.add_host("k0.test")
        self.start([node])
        kcat = ["kcat", "-b", f"{node.address}:{node.port('external')}"]
        self.assertEqual(json.loads(run(*kcat, "-LJ"))["brokers"][0]["name"], "k0.test:9094")
        run(*kcat, "-P", "-t", "orders", stdin="one\n")
        self.assertEqual(run(*kcat, "-Cqe", "-t", "orders"), "one\n")

    def test_a_pod_in_repair_mode_leaves_its_volume_to_the_tools(self) -> None:
        self.plane.create_namespace("repair")
        values = {"replicas": 1, "controllers": 1}
        self.deploy("repair", values)
        node = self.node("repair", 0)
        self.start([node])
        node.exec("kelda topic create orders && echo one | kelda produce orders")
        self.assertIn("kelda.memory.bytes=214748364\n", node.exec("cat server.properties"))
        self.assertNotIn("FAIL  config", node.exec("kelda doctor server.properties || true"))

        template = self.stateful_set("repair")["template"]
        self.deploy("repair", {**values, "repair": {"pods": ["kelda-0"]}})
        self.assertEqual(self.stateful_set("repair")["template"], template)
        self.assertEqual(node.stop(), 0)
        node.start(self.stack)
        eventually(lambda: "repair.pods lists kelda-0" in node.log.read_text())
        node.exec(node.placed("kelda log repair --apply /var/lib/kafka/data/log/orders-0"))
        self.assertEqual(node.stop(), 0)

        self.deploy("repair", values)
        self.start([node])
        self.assertEqual(node.exec("kelda consume orders --exit"), "one\n")
