//! Finds new positions in partitions, for the offsets of a group or for the start of a log.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{FindCoordinatorRequest, GroupId, OffsetFetchRequest};
use kafka_protocol::protocol::Request;
use protocol_compat::private_tags::HIDDEN_TOPICS;

use super::{Cluster, Committer, Lags, Place, partition_name};
use crate::client::{ClientError, name_of, text};
use crate::consumer::{EARLIEST, LATEST};
use crate::error::CliError;

/// The target of a move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    /// The log start offset.
    Earliest,
    /// The high watermark.
    Latest,
    /// The current position.
    Current,
    /// This offset.
    Offset(i64),
    /// The current position plus this number.
    ShiftBy(i64),
    /// The first record of this time or later.
    Time(i64),
}

/// The current and the new position in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Move {
    /// The current position, if there is one.
    pub from: Option<i64>,
    /// The new position, within the log.
    pub to: i64,
    /// False if the target does not exist. `to` is then the high watermark.
    pub is_found: bool,
    /// The log start offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
}

impl Cluster {
    /// The new position in each partition. Fails if one of them has no leader.
    pub fn plan_moves(
        &mut self,
        places: &BTreeSet<Place>,
        current: &BTreeMap<Place, i64>,
        way: Way,
    ) -> Result<BTreeMap<Place, Move>, CliError> {
        let mut leaders = self.leaders(&places.iter().map(|(topic, _)| topic.clone()).collect())?;
        leaders.retain(|place, _| places.contains(place));
        let starts = self.offsets_at(&leaders, EARLIEST)?;
        // A record that arrives after the search by time must not be passed.
        let ends = self.offsets_at(&leaders, LATEST)?;
        let times = match way {
            Way::Time(time) => self.list_offsets(&leaders, time.max(0))?,
            _ => BTreeMap::new(),
        };
        let mut moves = BTreeMap::new();
        for place in places {
            let (Some(&start), Some(&end)) = (starts.get(place), ends.get(place)) else {
                let (topic, index) = place;
                return Err(CliError::Failed(format!(
                    "{topic}-{index} does not exist or has no leader; no offsets were changed"
                )));
            };
            let from = current.get(place).copied();
            let target = match way {
                Way::Earliest => Some(start),
                Way::Latest => Some(end),
                Way::Current => from,
                Way::Offset(offset) => Some(offset),
                Way::ShiftBy(records) => from.map(|from| from.saturating_add(records)),
                // A failed search must not look like one that found no record.
                Way::Time(_) => match times.get(place) {
                    Some(Ok(offset)) => *offset,
                    failed => {
                        let code = failed.and_then(|it| it.err());
                        return Err(CliError::Failed(format!(
                            "{}: the search by time failed with {}; no offsets were changed",
                            partition_name(place),
                            code.map_or_else(|| "no result".to_owned(), name_of)
                        )));
                    }
                },
            };
            let to = target.unwrap_or(end).min(end).max(start);
            moves.insert(place.clone(), Move { from, to, is_found: target.is_some(), start, end });
        }
        Ok(moves)
    }

    /// The committed offsets of a group, or the start offsets of a share group.
    pub fn positions(
        &mut self,
        id: &str,
        is_share: bool,
    ) -> Result<BTreeMap<Place, i64>, CliError> {
        Ok(self.recorded(id, is_share)?.positions())
    }

    /// What the coordinator has recorded of a group's positions.
    pub fn recorded(&mut self, id: &str, is_share: bool) -> Result<Lags, CliError> {
        if is_share { self.share_lags(id) } else { self.committed(id) }
    }

    /// The groups by the address of their coordinator. A group without one is left out.
    pub(super) fn coordinators_of(
        &mut self,
        ids: &[&str],
    ) -> Result<BTreeMap<String, Vec<GroupId>>, ClientError> {
        self.bootstrap()?.version(FindCoordinatorRequest::KEY, 4, 6)?;
        let keys = ids.iter().copied().map(text).collect();
        let found =
            self.call_any(&FindCoordinatorRequest::default().with_coordinator_keys(keys))?;
        let mut by_coordinator: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for it in found.coordinators.into_iter().filter(|it| it.error_code == 0) {
            let address = format!("{}:{}", it.host.as_str(), it.port);
            by_coordinator.entry(address).or_default().push(GroupId(it.key));
        }
        Ok(by_coordinator)
    }

    /// The committed offsets of many groups, with one request to each coordinator. A group that may
    /// have an error or hidden topics is left out, and [`Cluster::positions`] can retry it.
    pub(crate) fn offsets_of_groups(
        &mut self,
        ids: &[&str],
    ) -> Result<BTreeMap<String, BTreeMap<Place, i64>>, ClientError> {
        let mut all = BTreeMap::new();
        for (address, ids) in self.coordinators_of(ids)? {
            let group = |id| OffsetFetchRequestGroup::default().with_group_id(id).with_topics(None);
            let groups = ids.into_iter().map(group).collect();
            let client = self.connection(&address)?;
            // These versions name several groups, and their topics by name.
            client.version(OffsetFetchRequest::KEY, 8, 9)?;
            let response =
                client.call_up_to(&OffsetFetchRequest::default().with_groups(groups), 9)?;
            let is_whole = !response.unknown_tagged_fields.contains_key(&HIDDEN_TOPICS.number);
            for group in response.groups.into_iter().filter(|it| is_whole && it.error_code == 0) {
                let offsets = group.topics.iter().flat_map(|topic| {
                    let known = topic.partitions.iter().filter(|it| it.committed_offset >= 0);
                    known.map(|it| {
                        ((topic.name.to_string(), it.partition_index), it.committed_offset)
                    })
                });
                all.insert(group.group_id.to_string(), offsets.collect());
            }
        }
        Ok(all)
    }

    /// Sets the positions of a group without members. Returns the rejected ones, with the reason.
    pub fn set_positions(
        &mut self,
        id: &str,
        is_share: bool,
        offsets: &BTreeMap<Place, i64>,
    ) -> Result<Vec<(Place, String)>, CliError> {
        match is_share {
            true => self.alter_share(id, offsets),
            false => self.commit(id, &Committer::default(), offsets),
        }
    }
}
