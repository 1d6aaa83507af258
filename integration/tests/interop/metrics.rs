//! The same load on Kelda and on Apache Kafka with jmx_exporter, and their scrapes side by side, dialect by dialect.

use std::time::Duration;

use integration::expected::{Compared, Expected};
use integration::harness::http::get;
use integration::harness::{Broker, Kind, free_port_pair, wait_for};
use integration::load;
use integration::scrape::Scrape;

const LIMIT: Duration = Duration::from_secs(60);
/// Those that are rules of jmx_exporter.
const DIALECTS: [&str; 4] = ["jmx", "confluent", "strimzi", "msk"];

fn scrape(address: &str) -> Scrape {
    let answer = get(address, "/metrics").expect("metrics");
    Scrape::parse(&answer.body).expect("a page that Prometheus reads")
}

/// The page of each dialect. Strimzi's rules are those of `jmx` and some of its own.
fn scrapes(broker: &Broker, address: &str) -> [Scrape; DIALECTS.len()] {
    let mut shared = Scrape::default();
    DIALECTS.map(|dialect| {
        if broker.kind() == Kind::Kafka {
            broker.set_metrics_rules(dialect);
        }
        let mut page = scrape(address);
        match dialect {
            "jmx" => shared = page.clone(),
            "strimzi" => page.series.extend(std::mem::take(&mut shared.series)),
            _ => {}
        }
        page
    })
}

struct Observed {
    before: [Scrape; DIALECTS.len()],
    after: [Scrape; DIALECTS.len()],
    topic: String,
}

fn observe(broker: &Broker, address: &str) -> Observed {
    let mut client = broker.connect();
    // Everything is there before the load: internal topics, the first use of each API.
    load::touch(&mut client);
    let before = scrapes(broker, address);
    let topic = load::touch(&mut client);
    // Kafka counts what it has sent a little after the client has read it.
    let commits = "kafka_network_RequestMetrics_Count{name=\"RequestsPerSec\",request=\"OffsetCommit\",version=\"7\"}";
    let [.., msk] = &before;
    let counted = wait_for(LIMIT, || {
        (scrape(address).value(commits)? >= msk.value(commits)? + 1.0).then_some(())
    });
    assert!(counted.is_some(), "{commits} stays");
    Observed { before, after: scrapes(broker, address), topic }
}

impl Observed {
    /// The values of some series, by their names with TOPIC for the topic's.
    fn values(&self, due: &Expected, dialect: usize) -> Result<Vec<(String, f64)>, String> {
        let after = due.find(&self.after[dialect], &self.topic)?;
        let before = &self.before[dialect];
        let values = after.into_iter().map(|(series, value)| {
            let value = match due.compared {
                Compared::Load => value - before.value(&series).unwrap_or(0.0),
                Compared::Same => value,
                Compared::Any => 0.0,
            };
            (series, value)
        });
        // Cores and network threads are not as many.
        Ok(values.filter(|_| due.compared != Compared::Any).collect())
    }
}

#[test]
fn the_same_load_gives_the_same_numbers() {
    let ports = [free_port_pair(), free_port_pair()];
    let [ours, theirs] = ports.map(|port| format!("127.0.0.1:{port}"));
    let kelda = Broker::start_kind(
        Kind::Kelda,
        &[("kelda.admin.listener", &ours), ("kelda.metrics.dialects", &DIALECTS.join(","))],
    );
    let kafka = Broker::start_kafka_with_metrics(ports[1]);
    let (ours, theirs) = (observe(&kelda, &ours), observe(&kafka, &theirs));
    let mut differences = Vec::new();
    let mut compared = 0;
    for due in Expected::all() {
        for (at, dialect) in DIALECTS.iter().enumerate() {
            if !due.dialects.contains(dialect) {
                continue;
            }
            compared += 1;
            let (ours, theirs) = (ours.values(&due, at), theirs.values(&due, at));
            // Not a number is the same as itself here.
            if format!("{ours:?}") != format!("{theirs:?}") || ours.is_err() {
                differences.push(format!("{dialect}: {ours:?}, on Apache Kafka {theirs:?}"));
            }
        }
    }
    assert!(compared > 300, "{compared}");
    assert!(differences.is_empty(), "{differences:#?}");
}
