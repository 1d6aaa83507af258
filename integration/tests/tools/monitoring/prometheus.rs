//! A Prometheus server that runs the shipped configuration, rules and dashboard queries.

use std::fs;
use std::io::{Read, Seek, Write};
use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::harness::{Cluster, eventually, free_port_pair, repository, spawn_bound};
use serde_json::Value;
use tempfile::TempDir;

use super::workload::{ODD_GROUP, TOPIC, TOTAL_LAG};

/// The metrics of features that this cluster does not use. The tests of each feature check them.
const DISABLED: [&str; 6] = [
    "kafka_server_brokertopicmetrics_remote",
    "kelda_backup_",
    "kelda_mirror_",
    "kelda_remote_",
    "kelda_schema_registry_",
    "kelda_tls_",
];

fn is_disabled(query: &str) -> bool {
    DISABLED.iter().any(|prefix| query.contains(prefix))
}

/// A process in a temporary directory. Killed when dropped.
pub(crate) struct Server(Child, TempDir);

impl Server {
    pub(crate) fn start(command: &mut Command, directory: TempDir) -> Result<Self> {
        command.current_dir(&directory).env("KELDA_TEST_LOG", directory.path().join("log"));
        Ok(Self(spawn_bound(command)?, directory))
    }

    pub(crate) fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.1.path().join("log"))?)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Runs `promtool check metrics`. Only names taken from Kafka may break naming conventions.
pub(crate) fn check_page(page: &str) -> Result<()> {
    const LINT_FINDINGS: i32 = 3;
    let mut file = tempfile::tempfile()?;
    file.write_all(page.as_bytes())?;
    file.rewind()?;
    let output = Command::new("promtool").args(["check", "metrics"]).stdin(file).output()?;
    let findings = String::from_utf8(output.stderr)?;
    ensure!(matches!(output.status.code(), Some(0 | LINT_FINDINGS)), "{findings}");
    for finding in findings.lines() {
        let is_kafka_label = finding.starts_with("kelda_log_dir_") && finding.contains("camelCase");
        let is_kafka_name = finding.starts_with("kafka_") && finding.contains(" should ");
        ensure!(is_kafka_name || is_kafka_label, "{finding}");
    }
    Ok(())
}

pub(super) struct Prometheus {
    server: Server,
    address: String,
}

impl Prometheus {
    /// Changes only the targets and the intervals of the shipped configuration.
    pub(super) fn start(cluster: &Cluster) -> Result<Self> {
        let (directory, shipped) = (tempfile::tempdir()?, repository().join("docs/ops"));
        let mut config = fs::read_to_string(shipped.join("prometheus.yml"))?;
        for (from, to) in [
            (r#"["localhost:9404"]"#, &*format!("{:?}", [1, 2, 3].map(|id| cluster.pages(id)))),
            ("scrape_interval: 15s", "scrape_interval: 2s\n  evaluation_interval: 2s"),
        ] {
            ensure!(config.contains(from), "prometheus.yml has no {from}");
            config = config.replace(from, to);
        }
        fs::write(directory.path().join("prometheus.yml"), config)?;
        fs::copy(shipped.join("alerts.yml"), directory.path().join("alerts.yml"))?;
        let address = format!("127.0.0.1:{}", free_port_pair());
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.args(["--web.listen-address", &address]);
        Ok(Self { server: Server::start(&mut command, directory)?, address })
    }

    fn get(&self, path: &str) -> Result<Value> {
        let mut stream = TcpStream::connect(&self.address).context(self.server.log()?)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        // HTTP/1.0 has no chunked responses.
        write!(stream, "GET /api/v1/{path} HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let mut body: Value =
            serde_json::from_str(response.split_once("\r\n\r\n").context("no body")?.1)?;
        ensure!(body["status"] == "success", "{body}");
        Ok(body["data"].take())
    }

    /// Waits until the query returns a series.
    fn await_series(&self, query: &str) -> Result<()> {
        let encoded: Vec<_> = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        eventually(|| {
            let data = self.get(&format!("query?query={}", encoded.concat()))?;
            ensure!(data["result"][0].is_object(), "no result for {query}");
            Ok(())
        })
    }

    pub(super) fn check_queries(&self) -> Result<()> {
        for query in [
            "sum(up) == 3",
            &format!("sum(kafka_consumergroup_lag) == {TOTAL_LAG}"),
            &format!("sum(kafka_consumergroup_lag_sum) == {TOTAL_LAG}"),
            &format!("sum(kafka_topic_partitions{{topic='{TOPIC}'}}) == 6"),
            &format!(
                "kafka_consumergroup_lag_sum{{consumergroup={}}} == 24",
                Value::from(ODD_GROUP)
            ),
            "count(ALERTS{alertname='KafkaConsumerLag'}) == 8",
            "absent(ALERTS{severity='critical'})",
        ] {
            self.await_series(query)?;
        }
        let dashboard = fs::read(repository().join("docs/ops/grafana-dashboard.json"))?;
        let dashboard: Value = serde_json::from_slice(&dashboard)?;
        let panels = dashboard["panels"].as_array().context("no panels")?;
        let targets: Vec<_> =
            panels.iter().filter_map(|it| it["targets"].as_array()).flatten().collect();
        ensure!(targets.len() > 30, "{targets:?}");
        for target in targets {
            let query = target["expr"].as_str().context("no query")?;
            let query = query.replace("$instance", ".*").replace("$__rate_interval", "1m");
            if is_disabled(&query) {
                // Prometheus must still accept the query.
                self.await_series(&format!("absent({query})"))?;
            } else {
                self.await_series(&query)?;
            }
        }
        for rule in self.get("rules")?["groups"][0]["rules"].as_array().context("no rules")? {
            ensure!(rule["health"] != "err", "{rule}");
            let query = rule["query"].as_str().context("no query")?;
            query
                .split(|char: char| !char.is_alphanumeric() && char != '_')
                .filter(|word| word.starts_with("kafka_") || word.starts_with("kelda_"))
                .filter(|word| !is_disabled(word))
                .try_for_each(|metric| self.await_series(metric))?;
        }
        Ok(())
    }
}
