//! The sizes, offsets and groups of topics, for `--long`. A part that fails is left out, and reported.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::HumanBytes;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kelda_client::CliError;
use kelda_client::admin::{
    Cluster, Lag, Lags, Place, Reader, Sizes, examples, partition_name, partitions_of,
};
use kelda_client::connect::{Connect, name};
use kelda_client::consumer::{EARLIEST, EARLIEST_LOCAL, LATEST};
use serde_json::{Value, json};

use super::leader_sizes;
use crate::gaps::Gaps;
use crate::group::table;
use crate::progress::Progress;
use crate::say;

type Offsets = BTreeMap<Place, i64>;

pub(super) struct Usage {
    pub(super) sizes: BTreeMap<Place, Sizes>,
    starts: Offsets,
    /// Only of tiered partitions.
    local_starts: Offsets,
    ends: Offsets,
    /// For each topic, its groups and their lags in it.
    groups: BTreeMap<String, BTreeMap<String, Lags>>,
}

/// The positions of each group in the wanted topics.
fn readers(
    cluster: &mut Cluster,
    topics: &BTreeSet<String>,
    gaps: &Gaps,
) -> BTreeMap<String, Reader> {
    let mut progress = None;
    let (found, outcome) = cluster.readers(&|topic| topics.contains(topic), &mut |_, all| {
        let start = || Progress::start("Reading", "groups", all.try_into().ok());
        progress.get_or_insert_with(start).advance();
        true
    });
    drop(progress);
    gaps.or_default("groups", outcome);
    found
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |it| it.to_string())
}

fn places(topic: &MetadataResponseTopic) -> impl Iterator<Item = Place> {
    topic.partitions.iter().map(|it| (name(topic).to_owned(), it.partition_index))
}

impl Usage {
    pub(super) fn of(
        connect: &Connect,
        topics: &[MetadataResponseTopic],
        gaps: &Gaps,
    ) -> Result<Self, CliError> {
        let (mut cluster, mut sizes) = (Cluster::connect(connect)?, BTreeMap::new());
        gaps.or_default("sizes", leader_sizes(connect, topics, &mut sizes));
        let names: BTreeSet<_> = topics.iter().map(|it| name(it).to_owned()).collect();
        let mut leaders = cluster.leaders(&names)?;
        let [starts, ends] = [EARLIEST, LATEST]
            .map(|at| gaps.or_default("offsets", cluster.offsets_at(&leaders, at)));
        let is_silent = |place: &Place| !starts.contains_key(place) || !ends.contains_key(place);
        let silent = examples(
            topics.iter().flat_map(places).filter(is_silent).map(|it| partition_name(&it)),
        );
        if !silent.is_empty() {
            gaps.report(&format!("no leader has reported the offsets of {silent}"));
        }
        leaders.retain(|place, _| sizes.get(place).is_some_and(|it| it.remote.is_some()));
        let local_starts = gaps.or_default("offsets", cluster.offsets_at(&leaders, EARLIEST_LOCAL));
        let (mut groups, known) = (BTreeMap::<_, BTreeMap<_, Lags>>::new(), partitions_of(topics));
        for (group, Reader { positions, topics }) in readers(&mut cluster, &names, gaps) {
            let whole =
                topics.into_iter().flat_map(|it| known.range((it.clone(), 0)..=(it, i32::MAX)));
            let committed = positions.keys().filter(|place| known.contains_key(place));
            for place in BTreeSet::from_iter(whole.map(|(place, _)| place).chain(committed)) {
                let [committed, start, end] =
                    [&positions, &starts, &ends].map(|it| it.get(place).copied());
                let lags = groups.entry(place.0.clone()).or_default().entry(group.clone());
                let lag = Lag { committed, start, end, ..Lag::default() };
                lags.or_default().partitions.insert(place.clone(), lag);
            }
        }
        Ok(Self { sizes, starts, local_starts, ends, groups })
    }

    /// The records, the local bytes and the remote bytes of a topic, if all partitions have them.
    fn totals(&self, topic: &MetadataResponseTopic) -> (Option<i64>, Option<u64>, Option<u64>) {
        (
            places(topic).map(|at| Some(self.ends.get(&at)? - self.starts.get(&at)?)).sum(),
            places(topic).map(|at| Some(self.sizes.get(&at)?.local)).sum(),
            places(topic).map(|at| self.sizes.get(&at)?.remote).sum(),
        )
    }

    /// Each group with the least and the most that its lag can be, unless an offset is unknown.
    fn groups_of(&self, topic: &str) -> impl Iterator<Item = (&String, Option<(i64, i64)>)> {
        self.groups.get(topic).into_iter().flatten().map(|(group, lags)| {
            (group, lags.is_whole().then(|| (lags.records_min(), lags.records())))
        })
    }

    pub(super) fn groups_json(&self, topic: &str) -> Value {
        let objects = self.groups_of(topic).map(|(group, lag)| {
            let (min, max) = lag.unzip();
            json!({"group": group, "lag": max, "lag_min": min})
        });
        objects.collect()
    }

    pub(super) fn print_groups(&self, topic: &str) {
        for (group, lag) in self.groups_of(topic) {
            match lag {
                Some((min, max)) if min < max => say!("  group {group}  lag {min} to {max}"),
                _ => say!("  group {group}  lag {}", or_dash(lag.map(|(_, max)| max))),
            }
        }
    }

    /// The end of a partition's line in `describe`.
    pub(super) fn offsets_text(&self, place: &Place) -> String {
        let local = self.local_starts.get(place).map(|it| format!("  local start {it}"));
        let (start, end) = (or_dash(self.starts.get(place)), or_dash(self.ends.get(place)));
        format!("  start {start}{}  end {end}", local.unwrap_or_default())
    }

    pub(super) fn add_offsets(&self, place: &Place, object: &mut Value) {
        object["start_offset"] = json!(self.starts.get(place));
        object["local_start_offset"] = json!(self.local_starts.get(place));
        object["end_offset"] = json!(self.ends.get(place));
    }

    /// Prints `topic list --long`.
    pub(super) fn print_list(&self, topics: &[MetadataResponseTopic], json: bool) {
        let (mut objects, mut rows) = (Vec::new(), Vec::new());
        for topic in topics {
            let (records, local, remote) = self.totals(topic);
            let replicas = topic.partitions.iter().map(|it| it.replica_nodes.len()).min();
            objects.push(json!({
                "name": name(topic),
                "partitions": topic.partitions.len(),
                "replicas": replicas,
                "records": records,
                "local_bytes": local,
                "remote_bytes": remote,
                "groups": self.groups_json(name(topic)),
            }));
            let groups = examples(self.groups_of(name(topic)).map(|(group, _)| group.clone()));
            rows.push(vec![
                name(topic).to_owned(),
                topic.partitions.len().to_string(),
                or_dash(replicas),
                or_dash(records),
                or_dash(local.map(HumanBytes)),
                or_dash(remote.map(HumanBytes)),
                or_dash(Some(groups).filter(|it| !it.is_empty())),
            ]);
        }
        if json {
            say!("{}", Value::from(objects));
        } else {
            table(
                &["TOPIC", "PARTITIONS", "REPLICAS", "RECORDS", "SIZE", "REMOTE", "GROUPS"],
                &rows,
            );
        }
    }
}
