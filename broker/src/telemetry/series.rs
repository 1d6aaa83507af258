//! What clients told last, by the names that OpenTelemetry's exporters give it in Prometheus:
//! `org.apache.kafka.producer.record.send.rate` is `org_apache_kafka_producer_record_send_rate`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use kelda_exposition::text::{Kind, Labels, Text};
use protocol_compat::ids::{self, Uuid};

use super::otlp::{self, Malformed, Meaning, Point};

/// Bytes of names and labels that one client may have.
const CLIENT_BYTES_MAX: usize = 1 << 20;
/// The same of all clients together.
const ALL_BYTES_MAX: usize = 32 << 20;
/// Values of a push that are looked at.
const POINTS_MAX: usize = 20_000;
/// What a series takes besides its text.
const OVERHEAD_BYTES: usize = 128;
/// Longer names and values are cut.
const TEXT_BYTES_MAX: usize = 256;

/// Who pushes.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// Its instance id.
    pub instance: Uuid,
    /// Its client id.
    pub client_id: String,
    /// Until when what it says now stands.
    pub until: Instant,
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct Sample {
    kind: Kind,
    value: f64,
}

/// By name and labels.
type Samples = BTreeMap<(Arc<str>, Labels), Sample>;

#[derive(Debug)]
struct Told {
    samples: Samples,
    bytes: usize,
    until: Instant,
}

/// What all clients told.
#[derive(Debug, Default)]
pub(crate) struct Series {
    clients: HashMap<Uuid, Told>,
    bytes: usize,
    dropped: usize,
}

impl Series {
    /// How many values were one too many so far.
    #[must_use]
    pub(crate) fn dropped(&self) -> usize {
        self.dropped
    }

    /// Takes a client's newest push in place of its last one; what came since then is added to that.
    ///
    /// # Errors
    /// It cannot be read, and changes nothing.
    pub(crate) fn replace(&mut self, source: &Source, payload: &[u8]) -> Result<(), Malformed> {
        let before = self.clients.get(&source.instance);
        let room = CLIENT_BYTES_MAX
            .min(ALL_BYTES_MAX - self.bytes + before.map_or(0, |before| before.bytes));
        let (mut samples, mut bytes, mut points, mut dropped) = (Samples::new(), 0, 0, 0);
        otlp::read(payload, |point| {
            points += 1;
            let key = (name(point.name), labels(source, &point));
            let size = key.0.len() + key.1.as_str().len() + OVERHEAD_BYTES;
            if points > POINTS_MAX || bytes + size > room {
                dropped += 1;
                return points <= POINTS_MAX;
            }
            bytes += size;
            let last = before.and_then(|before| before.samples.get(&key));
            let last = last.map_or(0.0, |last| last.value);
            let (kind, value) = match point.meaning {
                Meaning::Gauge => (Kind::Gauge, point.value),
                Meaning::Total => (Kind::Counter, point.value),
                Meaning::Delta => (Kind::Counter, last + point.value),
            };
            samples.insert(key, Sample { kind, value });
            true
        })?;
        self.dropped += dropped;
        // A client's last push may be empty: what it said before stands for a while.
        if !samples.is_empty() {
            self.bytes = self.bytes - before.map_or(0, |before| before.bytes) + bytes;
            self.clients.insert(source.instance, Told { samples, bytes, until: source.until });
        }
        Ok(())
    }

    /// Frees the values of silent clients if a push could need their space.
    pub(super) fn make_room(&mut self, now: Instant) {
        if self.bytes + CLIENT_BYTES_MAX > ALL_BYTES_MAX {
            self.forget_silent(now);
        }
    }

    fn forget_silent(&mut self, now: Instant) {
        self.clients.retain(|_, told| now < told.until);
        self.bytes = self.clients.values().map(|told| told.bytes).sum();
    }

    /// Writes a family for each metric.
    pub(crate) fn write(&mut self, text: &mut Text, now: Instant) {
        self.forget_silent(now);
        let mut all: Vec<_> = self.clients.values().flat_map(|told| &told.samples).collect();
        all.sort_unstable_by_key(|(a, _)| *a);
        for family in all.chunk_by(|(a, _), (b, _)| a.0 == b.0) {
            let Some(((name, _), first)) = family.first() else { continue };
            let mut out = text.family(name, first.kind, "Reported by clients (KIP-714).");
            for ((_, labels), sample) in family {
                out.sample(labels, sample.value);
            }
        }
    }
}

/// As Prometheus has names. Those that are not reversed domains of Kafka stay apart from our own.
fn name(name: &str) -> Arc<str> {
    let cut = &name[..name.floor_char_boundary(TEXT_BYTES_MAX)];
    let plain = plain(cut);
    if cut.starts_with("org.apache.kafka.") { plain } else { format!("client_{plain}") }.into()
}

fn plain(name: &str) -> String {
    name.chars().map(|char| if char.is_ascii_alphanumeric() { char } else { '_' }).collect()
}

fn labels(source: &Source, point: &Point<'_>) -> Labels {
    // By name, each once: Prometheus refuses the whole page otherwise.
    let mut all = BTreeMap::new();
    for (name, value) in &point.attributes {
        let name = plain(&name[..name.floor_char_boundary(TEXT_BYTES_MAX)]);
        let value = &value[..value.floor_char_boundary(TEXT_BYTES_MAX)];
        let begins_well = name.starts_with(|first: char| first.is_ascii_alphabetic());
        all.insert(if begins_well { name } else { format!("label_{name}") }, value);
    }
    let instance = ids::to_base64(source.instance);
    let id = &source.client_id;
    all.insert("client_id".to_owned(), &id[..id.floor_char_boundary(TEXT_BYTES_MAX)]);
    all.insert("client_instance_id".to_owned(), &instance);
    let pairs: Vec<_> = all.iter().map(|(name, value)| (&**name, *value)).collect();
    Labels::new(&pairs)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::otlp::tests::{DELTA, TOTAL, metric, pushed};
    use super::*;

    fn source(instance: u128, until: Instant) -> Source {
        Source { instance: Uuid::from_u128(instance), client_id: "app".to_owned(), until }
    }

    fn page(series: &mut Series, now: Instant) -> String {
        let mut text = Text::default();
        series.write(&mut text, now);
        text.finish()
    }

    #[test]
    fn the_last_push_of_each_client_is_on_the_page() {
        let (now, mut series) = (Instant::now(), Series::default());
        let later = now + Duration::from_secs(60);
        let rate = "org.apache.kafka.producer.record.send.rate";
        for value in [1.0, 2.0] {
            let payload = pushed(&[metric(rate, 5, value, &[]), metric("own-x", 7, 3.0, &DELTA)]);
            series.replace(&source(5, later), &payload).expect("metrics");
        }
        let one = pushed(&[metric(rate, 5, 9.0, &TOTAL)]);
        series.replace(&source(6, now + Duration::from_secs(1)), &one).expect("metrics");
        series.replace(&source(5, later), &[]).expect("a last push may be empty");
        let labels = |instance| {
            let instance = ids::to_base64(Uuid::from_u128(instance));
            format!(
                "{{client_id=\"app\",client_instance_id=\"{instance}\",group_id=\"g\",node_id=\"1\"}}"
            )
        };
        let name = "org_apache_kafka_producer_record_send_rate";
        let (five, six) = (labels(5), labels(6));
        let written = page(&mut series, now);
        for line in
            [format!("client_own_x{five} 6"), format!("{name}{five} 2"), format!("{name}{six} 9")]
        {
            assert!(written.contains(&line), "{line} in\n{written}");
        }
        assert_eq!(written.matches("# TYPE").count(), 2, "{written}");
        assert!(!page(&mut series, now + Duration::from_secs(2)).contains(&six), "it is silent");
        assert_eq!(page(&mut series, later), "");
        assert_eq!(series.bytes, 0);
    }

    #[test]
    fn no_client_fills_the_memory() {
        let (now, mut series) = (Instant::now(), Series::default());
        let long = "x".repeat(1_000);
        let names: Vec<_> =
            (0..2_500).map(|at| metric(&format!("{at}{long}"), 5, 1.0, &[])).collect();
        let payload = pushed(&names);
        for instance in 0..40 {
            series.replace(&source(instance, now), &payload).expect("metrics");
        }
        assert!(series.dropped() > 0);
        assert!(
            series.bytes <= ALL_BYTES_MAX && series.clients[&Uuid::nil()].bytes <= CLIENT_BYTES_MAX
        );
        series.replace(&source(0, now), &payload).expect("there is room for what it had");
        series.make_room(now);
        assert_eq!(series.bytes, 0);
    }
}
