//! The lag of a group, in records and in seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Deref};
use std::time::Instant;

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;

use super::{Cluster, Group, Listed, Place, SHARE, by_topic};
use crate::client::ClientError;
use crate::clock::wall_clock;
use crate::consumer::{EARLIEST, FETCH_BY_NAME_MAX, LATEST, Position, read_within};
use crate::error::CliError;

/// The partition limit of the first Fetch request. It fits a batch of Java's default size.
const FIRST_FETCH_BYTES: i32 = 20 << 10;
/// The partition limit of later requests. Beyond it, each response still has one whole batch.
const LATER_FETCH_BYTES: i32 = 1 << 20;
/// The limit of a response.
const BYTES_MAX: i32 = 16 << 20;
/// So many partitions fit into a response at [`FIRST_FETCH_BYTES`] each.
const PARTITIONS_MAX: usize = 512;
/// The limit of a decompressed batch. The console runs this code inside a broker.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// How far a group is behind in one partition.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Lag {
    /// The committed offset, or the start offset of a share group.
    pub committed: Option<i64>,
    /// The leader epoch of the last record that was read.
    pub epoch: Option<i32>,
    /// The log start offset.
    pub start: Option<i64>,
    /// The high watermark.
    pub end: Option<i64>,
    /// The lag in records, if the broker has counted it. It is 0 before a share group's first fetch.
    pub told: Option<i64>,
    /// The age of the first unconsumed record. Only [`Cluster::add_seconds`] sets it.
    pub seconds: Option<f64>,
}

impl Lag {
    /// Records that are there to be read. See [`Self::is_upper_bound`].
    #[must_use]
    pub fn records(&self) -> Option<i64> {
        self.told.or_else(|| Some((self.end? - self.next()?).max(0)))
    }

    /// Whether the group may not read some of [`Self::records`]. Without a commit, its consumers
    /// start where their `auto.offset.reset` says, and no broker knows that setting.
    #[must_use]
    pub fn is_upper_bound(&self) -> bool {
        self.told.is_none() && self.committed.is_none() && self.records() > Some(0)
    }

    /// The least that the lag can be.
    #[must_use]
    pub fn records_min(&self) -> Option<i64> {
        if self.is_upper_bound() { Some(0) } else { self.records() }
    }

    /// Records that were removed before the group had committed them.
    #[must_use]
    pub fn lost(&self) -> i64 {
        self.committed.zip(self.start).map_or(0, |(committed, start)| (start - committed).max(0))
    }

    /// The next offset that the group can read. Without a commit, that is the log start offset.
    fn next(&self) -> Option<i64> {
        self.committed.max(self.start)
    }
}

/// How far a group is behind in each partition.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Lags {
    /// The partitions that the user may describe.
    pub partitions: BTreeMap<Place, Lag>,
    /// The group may consume further topics, which the user's ACLs or an error hide.
    pub lacks_topics: bool,
}

impl Deref for Lags {
    type Target = BTreeMap<Place, Lag>;

    fn deref(&self) -> &Self::Target {
        &self.partitions
    }
}

impl Lags {
    /// The lags of a group with these committed offsets, before the logs' offsets are known.
    pub(super) fn at(offsets: BTreeMap<Place, i64>) -> Self {
        let lag = |(place, offset)| (place, Lag { committed: Some(offset), ..Lag::default() });
        Self { partitions: offsets.into_iter().map(lag).collect(), lacks_topics: false }
    }

    /// The committed offsets, or the start offsets of a share group.
    #[must_use]
    pub fn positions(&self) -> BTreeMap<Place, i64> {
        self.iter().filter_map(|(place, lag)| Some((place.clone(), lag.committed?))).collect()
    }

    /// The sum of the known lags.
    #[must_use]
    pub fn records(&self) -> i64 {
        self.values().filter_map(Lag::records).fold(0, i64::saturating_add)
    }

    /// As [`Self::records`], without the lags that are only upper bounds.
    #[must_use]
    pub fn records_min(&self) -> i64 {
        self.values().filter_map(Lag::records_min).fold(0, i64::saturating_add)
    }

    /// Whether [`Self::records`] counts every partition.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        !self.lacks_topics && self.values().all(|lag| lag.records().is_some())
    }
}

impl Cluster {
    /// The lag in each partition that a group consumes.
    pub fn lags(&mut self, group: &Group) -> Result<Lags, CliError> {
        self.lags_of(&group.listed(), group.held_topics())
    }

    /// As [`Cluster::lags`], for a group that was not described.
    pub fn lags_of_listed(&mut self, group: &Listed) -> Result<Lags, CliError> {
        let held = self.held_topics(&[group]).remove(&group.id);
        self.lags_of(group, held)
    }

    fn lags_of(
        &mut self,
        group: &Listed,
        held: Option<BTreeSet<String>>,
    ) -> Result<Lags, CliError> {
        let mut lags = self.recorded(&group.id, group.kind == SHARE)?;
        self.measure(vec![(group, held, &mut lags)])?;
        Ok(lags)
    }

    /// The lags of many groups, with a few requests to each coordinator and leader. Share groups and
    /// groups with an error need [`Cluster::lags_of_listed`].
    pub fn lags_of_groups(
        &mut self,
        groups: &[&Listed],
    ) -> Result<BTreeMap<String, Lags>, CliError> {
        let mut offsets = self.offsets_of_groups(&Listed::ids_with_offsets(groups))?;
        let found = groups.iter().filter_map(|it| Some((*it, Lags::at(offsets.remove(&it.id)?))));
        let (groups, mut lags): (Vec<_>, Vec<_>) = found.unzip();
        let mut held = self.held_topics(&groups);
        let all = groups.iter().zip(&mut lags).map(|(it, lags)| (*it, held.remove(&it.id), lags));
        self.measure(all.collect())?;
        Ok(groups.iter().map(|it| it.id.clone()).zip(lags).collect())
    }

    /// Adds the partitions without a commit, and the offsets of each log that has a leader. Each
    /// group comes with the topics that its members hold, if those are known.
    fn measure(
        &mut self,
        mut groups: Vec<(&Listed, Option<BTreeSet<String>>, &mut Lags)>,
    ) -> Result<(), CliError> {
        let consumed = Vec::from_iter(groups.iter_mut().map(|(group, held, lags)| {
            lags.lacks_topics |= held.is_none();
            group.consumed_topics(held.take().unwrap_or_default(), lags.keys())
        }));
        let committed = groups.iter().flat_map(|(.., lags)| lags.keys()).map(|(topic, _)| topic);
        let topics = BTreeSet::from_iter(consumed.iter().flatten().chain(committed).cloned());
        let all = self.persist(|cluster| Ok(cluster.optional_leaders(&topics)?))?;
        for ((.., lags), topics) in groups.iter_mut().zip(consumed) {
            for topic in topics {
                let mut places = all.range((topic.clone(), 0)..=(topic, i32::MAX)).peekable();
                lags.lacks_topics |= places.peek().is_none();
                places.for_each(|(it, _)| _ = lags.partitions.entry(it.clone()).or_default());
            }
        }
        let places = BTreeSet::from_iter(groups.iter().flat_map(|(.., lags)| lags.keys()));
        let wanted = all.into_iter().filter(|(place, _)| places.contains(place));
        let leaders = wanted.filter_map(|(place, leader)| Some((place, leader?))).collect();
        let starts = self.offsets_at(&leaders, EARLIEST)?;
        let ends = self.offsets_at(&leaders, LATEST)?;
        for (place, lag) in groups.iter_mut().flat_map(|(.., lags)| &mut lags.partitions) {
            (lag.start, lag.end) = (starts.get(place).copied(), ends.get(place).copied());
        }
        Ok(())
    }

    /// Sets [`Lag::seconds`] by fetching the first unconsumed record of each lagging partition.
    /// The value stays unknown after the timeout, or if the fetch fails, as without READ.
    pub fn add_seconds(&mut self, lags: &mut BTreeMap<Place, Lag>) -> Result<(), CliError> {
        let lagging = lags.iter().filter(|(_, lag)| lag.records() > Some(0));
        let leaders = self.leaders(&lagging.map(|((topic, _), _)| topic.clone()).collect())?;
        let mut by_leader: BTreeMap<&str, BTreeMap<Place, Position>> = BTreeMap::new();
        for (place, lag) in lags.iter_mut() {
            match (lag.records(), lag.next(), leaders.get(place)) {
                (Some(0), ..) => lag.seconds = Some(0.0),
                (Some(_), Some(next), Some(leader)) => {
                    let position = Position { next, end: lag.end, epoch: None };
                    by_leader.entry(leader).or_default().insert(place.clone(), position);
                }
                _ => {}
            }
        }
        let begin = Instant::now();
        for (leader, positions) in by_leader {
            for chunk in Vec::from_iter(positions).chunks(PARTITIONS_MAX) {
                if self.fetch_ages(leader, chunk.iter().cloned().collect(), begin, lags).is_err() {
                    self.connections.remove(leader);
                    break;
                }
            }
        }
        Ok(())
    }

    fn fetch_ages(
        &mut self,
        leader: &str,
        mut pending: BTreeMap<Place, Position>,
        begin: Instant,
        lags: &mut BTreeMap<Place, Lag>,
    ) -> Result<(), ClientError> {
        let mut limit = FIRST_FETCH_BYTES;
        let mut has_progress = true;
        while std::mem::take(&mut has_progress)
            && !pending.is_empty()
            && begin.elapsed() < self.connect.timeout()
        {
            let request = fetch(&pending, limit);
            let response = self.connection(leader)?.call_up_to(&request, FETCH_BY_NAME_MAX)?;
            let now_ms = wall_clock().0;
            for topic in &response.responses {
                for data in &topic.partitions {
                    let place = (topic.topic.to_string(), data.partition_index);
                    let Some(position) = pending.get_mut(&place) else { continue };
                    let before = position.next;
                    if let ControlFlow::Break(seconds) = age(position, data, now_ms) {
                        pending.remove(&place);
                        lags.entry(place).or_default().seconds = seconds;
                        has_progress = true;
                    } else {
                        has_progress |= position.next > before;
                    }
                }
            }
            limit = LATER_FETCH_BYTES;
        }
        Ok(())
    }
}

fn fetch(positions: &BTreeMap<Place, Position>, limit: i32) -> FetchRequest {
    let partitions = positions.iter().map(|(place, position)| {
        let partition = FetchPartition::default()
            .with_partition(place.1)
            .with_fetch_offset(position.next)
            .with_partition_max_bytes(limit);
        (place, partition)
    });
    let topics = by_topic(partitions)
        .map(|(name, all)| FetchTopic::default().with_topic(name).with_partitions(all));
    FetchRequest::default()
        .with_max_bytes(BYTES_MAX)
        .with_session_epoch(-1)
        .with_topics(topics.collect())
}

/// The age in seconds of the first record from the position on, or `Continue` to fetch again.
fn age(position: &mut Position, data: &PartitionData, now_ms: i64) -> ControlFlow<Option<f64>> {
    let mut timestamp = None;
    let result = read_within(data.partition_index, position, data, BATCH_BYTES_MAX, &mut |found| {
        timestamp = Some(found.record.timestamp.0);
        Ok(ControlFlow::Break(()))
    });
    match timestamp {
        Some(at_ms @ 0..) => ControlFlow::Break(Some((now_ms - at_ms).max(0) as f64 / 1e3)),
        Some(_) => ControlFlow::Break(None),
        None if data.error_code != 0 || result.is_err() => ControlFlow::Break(None),
        // Only transaction markers were left.
        None if position.end.is_some_and(|end| position.next >= end) => {
            ControlFlow::Break(Some(0.0))
        }
        None => ControlFlow::Continue(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_removed_is_lost_and_no_lag() {
        let lag = |committed, start, end| Lag { committed, start, end, ..Lag::default() };
        assert_eq!(lag(Some(5), Some(0), Some(9)).records(), Some(4));
        let overtaken = lag(Some(5), Some(7), Some(9));
        assert_eq!((overtaken.records(), overtaken.lost()), (Some(2), 2));
        let uncommitted = lag(None, Some(2), Some(9));
        assert_eq!((uncommitted.records(), uncommitted.lost()), (Some(7), 0));
        assert_eq!((uncommitted.records_min(), overtaken.records_min()), (Some(0), Some(2)));
        assert!(!lag(None, Some(9), Some(9)).is_upper_bound(), "an empty log leaves no doubt");
        assert_eq!(lag(None, None, Some(9)).records(), None);
        assert_eq!(lag(Some(12), Some(0), Some(9)).records(), Some(0));
    }
}
