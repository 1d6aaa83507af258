"""Tests of the objects that the Helm chart creates, and of the values that it refuses. No broker runs."""

import json
import shutil
import urllib.error

from chart_case import CHART, REPOSITORY, WORK, ChartCase
from kubernetes import Object, eventually, run

SECURE = {"tls": {"enabled": True, "secretName": "tls"}, "sasl": {"enabled": True}, "authorization": {"enabled": True}}
OPEN = {"enabled": True, "allowUnauthenticated": True}
RBAC = "apis/rbac.authorization.k8s.io/v1"


class Objects(ChartCase):
    def define(self, group: str, kind: str) -> None:
        """Installs a custom resource that accepts any content."""
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
        definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
        self.plane.request("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        eventually(lambda: plural.encode() in self.plane.request(f"/apis/{group}/v1"))

    def test_lint_passes_and_the_versions_match(self) -> None:
        run("helm", "lint", "--strict", CHART)
        version = run("kelda", "version").split()[1].partition("+")[0]
        self.assertIn(f"\nappVersion: {version}\n", (CHART / "Chart.yaml").read_text())

    def test_unsafe_values_and_upgrades_are_refused(self) -> None:
        self.plane.create_namespace("checks")
        self.deploy("checks", {"replicas": 5})
        tls = {"tls": {"enabled": True, "secretName": "kelda-tls"}, "replicas": 5}
        for values, reason in [
            ({"replica": 5}, "'replica' not allowed"),
            ({"replicas": 2}, "replicas must be at least controllers"),
            ({"replicas": 5, "controllers": 5}, "controllers must stay 3"),
            ({"replicas": 3, "decommissioned": [3]}, "kelda broker decommission 4"),
            ({"replicas": 5, "decommissioned": [4]}, "decommissioned lists node 4"),
            ({"replicas": 5, "config": {"log.dirs": "/data"}}, "must not contain log.dirs"),
            ({"tls": {"enabled": True}}, "requires tls.secretName"),
            ({"sasl": {"enabled": True}}, "require tls.enabled"),
            (tls, "set updateStrategy=OnDelete"),
            # The API server refuses this one.
            ({"replicas": 5, "persistence": {"size": "1Ti"}}, "Forbidden: updates to statefulset"),
        ]:
            self.assert_refused("checks", values, reason)
        upgrade = ["helm", "upgrade", "--no-hooks", "-n", "checks", "kelda", str(CHART), "--reuse-values"]
        run(*upgrade, "--set", "replicas=3", "--set", "decommissioned={3,4}")
        self.assertEqual(self.stateful_set("checks")["replicas"], 3)
        run(*upgrade, "--set", "replicas=5", "--set-json", "decommissioned=[]")
        self.assertEqual(self.stateful_set("checks")["replicas"], 5)
        self.deploy("checks", {**tls, "updateStrategy": "OnDelete"})

    def test_options_reach_the_pod_and_only_a_change_restarts_it(self) -> None:
        self.plane.create_namespace("options")
        spread = {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway"}
        pod = {
            "nodeSelector": {"disk": "nvme"},
            "tolerations": [{"key": "kafka", "operator": "Exists"}],
            "imagePullSecrets": [{"name": "registry"}],
            "topologySpreadConstraints": [spread],
            "affinity": {"nodeAffinity": {}},
        }
        values = {
            **pod,
            "podAnnotations": {"prometheus.io/port": "9404"},
            "envFrom": [{"secretRef": {"name": "settings"}}],
            "env": [{"name": "KELDA_LOG", "value": "debug"}],
            "volumes": [{"name": "replay", "emptyDir": {}}],
            "volumeMounts": [{"name": "replay", "mountPath": "/var/tmp"}],
            "persistence": {"storageClass": "fast"},
        }
        self.deploy("options", values)
        template = self.stateful_set("options")["template"]
        self.assertEqual({field: template["spec"][field] for field in pod}, pod)
        self.assertEqual(template["metadata"]["annotations"]["prometheus.io/port"], "9404")
        for field in ["env", "envFrom", "volumeMounts"]:
            self.assertIn(values[field][0], template["spec"]["containers"][0][field])
        claim = eventually(lambda: self.plane.get("options", "persistentvolumeclaims/data-kelda-0"))
        self.assertEqual(claim["spec"]["storageClassName"], "fast")

        self.deploy("options", values)
        self.assertEqual(self.stateful_set("options")["template"], template)
        self.deploy("options", {**values, "config": {"num.partitions": 3}})
        self.assertNotEqual(self.stateful_set("options")["template"], template)

    def test_wrong_values_are_refused(self) -> None:
        balancer = {**OPEN, "type": "LoadBalancer"}
        issued = {"enabled": True, "certManager": {"enabled": True, "issuerRef": {"name": "ca"}}}
        monitors = {"serviceMonitor": {"enabled": True}, "podMonitor": {"enabled": True}}
        acl = {"principal": "shop", "producer": True, "topics": ["orders"]}
        for values, reason in [
            ({"external": {"enabled": True}}, "would admit anyone"),
            ({"external": {**OPEN, "type": "Ingress"}}, "/external/type"),
            ({"external": {**OPEN, "host": "a/$(id)"}}, "/external/host"),
            ({"external": {**balancer, "host": "kafka.test"}}, "must contain {id}"),
            ({"external": {**OPEN, "sourceRanges": ["10.0.0.0/8"]}}, "require external.type=LoadBalancer"),
            ({"external": {**balancer, "addressType": "Hostname"}}, "requires external.type=NodePort"),
            ({"external": {**OPEN, "firstNodePort": 30000, "bootstrapNodePort": 30002}}, "also a broker's port"),
            ({"rack": {"enabled": True}, "config": {"broker.rack": "a"}}, "must not contain broker.rack"),
            ({"separateControllers": {"enabled": True}, "replicas": 2}, "between 3 and 1000"),
            ({"repair": {"pods": ["kelda-3"]}}, "not a pod of this release"),
            ({"podLabels": {"app.kubernetes.io/name": "x"}}, "the chart sets the label"),
            ({"monitoring": monitors}, "enable only one"),
            ({"tls": {"certManager": {"enabled": True}}}, "requires tls.enabled"),
            ({"tls": {**issued, "subject": "CN=a,O=b"}}, "plain common name"),
            ({"provisioning": {"topics": [{"name": "a b"}]}}, "/provisioning/topics/0/name"),
            ({"provisioning": {"topics": [{"name": "a"}, {"name": "a"}]}}, "lists a twice"),
            ({"provisioning": {"users": [{"name": "a", "password": "b"}]}}, "'password' not allowed"),
            ({"provisioning": {"acls": [acl]}}, "requires authorization.enabled"),
            ({"provisioning": {"quotas": [{"config": {"producer_byte_rate": 1}}]}}, "/provisioning/quotas/0"),
        ]:
            self.assert_refused("default", values, reason)

    def test_a_release_that_lacks_the_newer_values_gets_their_defaults(self) -> None:
        """With --reuse-values, the earlier chart's values.yaml replaces this one's."""
        chart = shutil.copytree(CHART, WORK / "reused")
        probe = '{{- include "kelda.defaults" . -}}\n# {{ toJson .Values }}'
        (chart / "templates/probe.yaml").write_text(probe)
        expected = run("helm", "template", chart)
        values = json.loads(run("helm", "template", chart, "-s", "templates/probe.yaml").split("# ")[-1])
        released = (REPOSITORY / "integration/tests/data/released/4f824556/chart-values.txt").read_text().split()
        values["tls"] = {name: it for name, it in values["tls"].items() if f"tls.{name}" in released}
        optional = ["schemaRegistry", "tiered", "mirror", "restore"]
        earlier = {name: it for name, it in values.items() if name in released and name not in optional}
        (chart / "values.yaml").write_text(json.dumps(earlier))
        self.assertEqual(run("helm", "template", chart), expected)

    def test_the_volumes_of_an_uninstalled_release_constrain_the_next(self) -> None:
        self.plane.create_namespace("kept")
        self.deploy("kept", {"replicas": 4})
        eventually(lambda: self.plane.get("kept", "persistentvolumeclaims/data-kelda-3"))
        run("helm", "uninstall", "-n", "kept", "kelda")
        self.assert_refused("kept", {}, "data-kelda-3 may still hold replicas")
        self.assert_refused("kept", {"separateControllers": {"enabled": True}}, "existing volumes belong")
        self.deploy("kept", {"decommissioned": [3]})

    def test_external_services_follow_the_replicas_and_only_the_init_container_has_a_token(self) -> None:
        self.plane.create_namespace("external")
        external = {"enabled": True, "type": "LoadBalancer", "annotations": {"dns": "k{id}.test"}}
        values = {**SECURE, "external": external, "rack": {"enabled": True}}
        self.deploy("external", values)
        template = self.stateful_set("external")["template"]
        self.deploy("external", {**values, "replicas": 4})
        self.assertEqual(self.stateful_set("external")["template"], template)

        service = self.plane.get("external", "services/kelda-3-external")
        labels = eventually(lambda: self.plane.get("external", "pods/kelda-3"))["metadata"]["labels"]
        self.assertLessEqual(service["spec"]["selector"].items(), labels.items())
        self.assertTrue(service["spec"]["publishNotReadyAddresses"])
        self.assertEqual(service["metadata"]["annotations"]["dns"], "k3.test")
        (rule,) = self.plane.get("external", "roles/kelda-discovery", RBAC)["rules"]
        self.assertEqual(rule["resourceNames"], [f"kelda-{it}-external" for it in range(4)])
        self.assertIn("EXTERNAL:SASL_SSL", template["metadata"]["annotations"]["kelda/server.properties"])

        spec = template["spec"]
        self.assertFalse(spec["automountServiceAccountToken"])
        self.assertIn("discovery-token", json.dumps(spec["initContainers"]))
        self.assertNotIn("discovery-token", json.dumps(spec["containers"]))
        self.assertEqual(spec["topologySpreadConstraints"][0]["topologyKey"], "topology.kubernetes.io/zone")

        # Explicit addresses need no rights.
        self.deploy("external", {**SECURE, "replicas": 4, "external": {**OPEN, "host": "k.test", "firstNodePort": 30100}})
        self.assertEqual(self.plane.get("external", "services/kelda-3-external")["spec"]["ports"][0]["nodePort"], 30103)
        self.assertNotIn("discovery-token", json.dumps(self.stateful_set("external")))

    def test_labels_reach_every_pod_and_no_selector_matches_a_job(self) -> None:
        self.plane.create_namespace("labels")
        values = {"commonLabels": {"team": "a"}, "podLabels": {"tier": "b"}, "networkPolicy": {"enabled": True}}
        self.deploy("labels", {**values, "priorityClassName": "system-cluster-critical"})
        brokers = self.stateful_set("labels")
        self.assertLessEqual({"team": "a", "tier": "b"}.items(), brokers["template"]["metadata"]["labels"].items())
        self.assertEqual(brokers["template"]["spec"]["priorityClassName"], "system-cluster-critical")
        self.assertEqual(self.plane.get("labels", "services/kelda")["metadata"]["labels"]["team"], "a")

        job = self.hook("labels", "check", values)["change"].pod["metadata"]["labels"]
        self.assertEqual(job["team"], "a")
        self.assertFalse(brokers["selector"]["matchLabels"].items() <= job.items())
        policy = self.plane.get("labels", "networkpolicies/kelda", "apis/networking.k8s.io/v1")["spec"]
        self.assertEqual(policy["podSelector"], brokers["selector"])
        own, *others = policy["ingress"]
        self.assertLessEqual(own["from"][1]["podSelector"]["matchLabels"].items(), job.items())
        self.assertEqual([port["port"] for it in others for port in it["ports"]], [9092, 9404])

    def test_each_pod_template_gets_its_own_job_to_replace_stuck_pods(self) -> None:
        self.plane.create_namespace("stuck")

        def jobs(values: Object) -> list[str]:
            self.deploy("stuck", values)
            return [it["metadata"]["name"] for it in self.plane.get("stuck", "jobs", "apis/batch/v1")["items"]]

        (first,) = jobs({})
        self.assertEqual(jobs({"replicas": 4}), [first])
        (second,) = jobs({"replicas": 4, "config": {"num.partitions": 3}})
        self.assertNotEqual(second, first)
        self.assertEqual(jobs({"replicas": 4, "repair": {"pods": ["kelda-1"]}}), [])

    def test_the_admission_policy_leaves_removals_to_helm(self) -> None:
        self.plane.create_namespace("policy")
        values = {"checks": {"admissionPolicy": True}}
        self.deploy("policy", {**values, "replicas": 4})

        def refusal(replicas: int) -> str:
            scale = {"metadata": {"name": "kelda"}, "spec": {"replicas": replicas}}
            try:
                self.plane.request("/apis/apps/v1/namespaces/policy/statefulsets/kelda/scale?dryRun=All", scale, "PUT")
            except urllib.error.HTTPError as error:
                return error.read().decode()
            return ""

        self.assertIn("decommission them", eventually(lambda: refusal(3)))
        self.assertIn("decommission them", refusal(0))
        self.assertEqual(refusal(5), "")
        self.deploy("policy", {**values, "decommissioned": [3]})
        self.assertEqual(self.stateful_set("policy")["replicas"], 3)

    def test_the_certificate_names_every_address(self) -> None:
        self.define("cert-manager.io", "Certificate")
        self.plane.create_namespace("issued")
        tls = {"enabled": True, "certManager": {"enabled": True, "issuerRef": {"name": "ca"}}}
        values = {"tls": tls, "external": {**OPEN, "host": "k{id}.test"}}
        self.deploy("issued", values)
        certificate = self.plane.get("issued", "certificates/kelda", "apis/cert-manager.io/v1")["spec"]
        inside = ["kelda.issued.svc.cluster.local", "*.kelda-nodes.issued.svc.cluster.local"]
        self.assertEqual(certificate["dnsNames"], [*inside, "k0.test", "k1.test", "k2.test"])
        volumes = self.stateful_set("issued")["template"]["spec"]["volumes"]
        self.assertIn(certificate["secretName"], [it.get("secret", {}).get("secretName") for it in volumes])

    def test_the_alerts_are_the_manual_s_and_see_only_this_cluster(self) -> None:
        alerts = (REPOSITORY / "docs/ops/alerts.yml").read_text()
        self.assertEqual((CHART / "files/alerts.yml").read_text(), alerts, "copy docs/ops/alerts.yml into the chart")
        for kind in ["ServiceMonitor", "PodMonitor", "PrometheusRule"]:
            self.define("monitoring.coreos.com", kind)
        self.plane.create_namespace("watched")
        api = "apis/monitoring.coreos.com/v1"
        for kind, field in [("serviceMonitor", "endpoints"), ("podMonitor", "podMetricsEndpoints")]:
            monitoring = {kind: {"enabled": True}, "prometheusRule": {"enabled": True}, "labels": {"release": "p"}}
            self.deploy("watched", {**SECURE, "monitoring": {**monitoring, "endpoint": {"interval": "5s"}}})
            monitor = self.plane.get("watched", f"{kind.lower()}s/kelda", api)
            self.assertEqual(monitor["metadata"]["labels"]["release"], "p")
            (endpoint,) = monitor["spec"][field]
            self.assertLessEqual({"port": "admin", "scheme": "https", "interval": "5s"}.items(), endpoint.items())
            password = endpoint["basicAuth"]["password"]
            self.assertIn(password["key"], self.plane.get("watched", f"secrets/{password['name']}")["data"])
            self.assertEqual(endpoint["relabelings"][0]["replacement"], "watched/kelda")

        (group,) = self.plane.get("watched", "prometheusrules/kelda", api)["spec"]["groups"]
        self.assertEqual(len(group["rules"]), alerts.count("- alert:"))
        for rule in group["rules"]:
            self.assertIn('{job="watched/kelda"', rule["expr"])
            self.assertNotRegex(rule["expr"], r'(kafka|kelda)_\w+\b(?!\{job="watched/kelda")|\}\{')
