//! The requests for a source's groups and their offsets.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{self as m, GroupId, TopicName};
use kelda_client::client::text;
use protocol_compat::ErrorCode;

use super::admin::success;
use super::{Address, SourceClient, SourceView};
use crate::mirror::halt::Failure;
use crate::mirror::rules::bounds::ENTRY_BYTES;
use crate::mirror::rules::marks::Named;
use crate::runtime::concurrent;

const GROUP_COORDINATOR: i8 = 0;

/// The committed offsets of a group, with their metadata, or the start offsets of a share group.
/// Only a start offset can be negative, which means that it is unknown.
pub(crate) type GroupOffsets = BTreeMap<Named, (i64, Arc<str>)>;

/// How a group stores its offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum GroupKind {
    #[default]
    Consumer,
    Share,
}

/// A group in a ListGroups response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Listed {
    /// It may also have members, because old brokers list no state.
    Idle,
    Active,
    Share {
        is_active: bool,
    },
}

impl Listed {
    pub(crate) fn kind(self) -> GroupKind {
        if matches!(self, Self::Share { .. }) { GroupKind::Share } else { GroupKind::Consumer }
    }
}

/// Whether a list must have a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Interest {
    Never,
    /// As far as there is memory.
    Optional,
    Required,
}

/// The groups of some brokers that read topics.
#[derive(Debug, Default)]
pub(crate) struct GroupList {
    /// With a broker that lists each.
    pub(crate) groups: BTreeMap<String, (Address, Listed)>,
    /// The brokers whose groups are all here.
    pub(crate) responders: BTreeSet<Address>,
    /// That of one of the others.
    pub(crate) failure: Option<Failure>,
    pub(crate) lacks_optional: bool,
}

fn listed(group: &m::list_groups_response::ListedGroup) -> Option<Listed> {
    let is_idle = ["", "empty", "dead"].iter().any(|it| group.group_state.eq_ignore_ascii_case(it));
    match &*group.protocol_type {
        "share" => Some(Listed::Share { is_active: !is_idle }),
        "" | "consumer" | "streams" => Some(if is_idle { Listed::Idle } else { Listed::Active }),
        _ => None,
    }
}

impl SourceClient {
    pub(crate) async fn coordinator(
        &self,
        via: &Address,
        kind: i8,
        key: &str,
    ) -> Result<Address, Failure> {
        let request =
            |_| m::FindCoordinatorRequest::default().with_key(text(key)).with_key_type(kind);
        let response = self.call(via, 3, request).await?;
        success(response.error_code, "DESCRIBE")?;
        Address::of(&response.host, response.port).ok_or(Failure::Incomplete("coordinator"))
    }

    pub(crate) async fn group_coordinator(
        &self,
        view: &SourceView,
        group: &str,
    ) -> Result<Address, Failure> {
        let mut found = Err(Failure::Unreachable);
        for via in view.brokers.values() {
            found = self.coordinator(via, GROUP_COORDINATOR, group).await;
            if !matches!(found, Err(Failure::Connection(..))) {
                break;
            }
        }
        found
    }

    pub(crate) async fn list_groups<'a>(
        &self,
        brokers: impl IntoIterator<Item = &'a Address>,
        interest: impl Fn(&str) -> Interest,
    ) -> GroupList {
        let (required, optional) = (self.allowance().share(2), self.allowance().share(8));
        let all = RefCell::new(GroupList::default());
        let list = async |broker: &Address| {
            let response = self.call(broker, 4, |_| m::ListGroupsRequest::default()).await?;
            success(response.error_code, "DESCRIBE")?;
            let mut all = all.borrow_mut();
            for (id, listed) in
                response.groups.iter().filter_map(|it| Some((&*it.group_id.0, listed(it)?)))
            {
                if let Some(known) = all.groups.get_mut(id) {
                    known.1 = known.1.max(listed);
                    continue;
                }
                // A census has a few copies of each id.
                let bytes = 3 * (id.len() + ENTRY_BYTES);
                match interest(id) {
                    Interest::Never => continue,
                    Interest::Optional if optional.take(bytes, "groups").is_err() => {
                        all.lacks_optional = true;
                        continue;
                    }
                    Interest::Optional => {}
                    Interest::Required => required.take(bytes, "groups")?,
                }
                all.groups.insert(id.to_owned(), (broker.clone(), listed));
            }
            all.responders.insert(broker.clone());
            Ok(())
        };
        let results = concurrent::map(BTreeSet::from_iter(brokers), list).await;
        GroupList { failure: results.into_iter().find_map(Result::err), ..all.into_inner() }
    }

    /// DescribeGroups knows only classic groups, and ListGroups has states only since Kafka 2.6.
    pub(crate) async fn has_members(
        &self,
        coordinator: &Address,
        known: &GroupList,
        group: &str,
    ) -> Result<bool, Failure> {
        let own;
        // A coordinator need not be in the metadata.
        let list = if known.responders.contains(coordinator) {
            known
        } else {
            let only = |id: &str| if id == group { Interest::Required } else { Interest::Never };
            own = self.list_groups([coordinator], only).await;
            own.failure
                .clone()
                .filter(|it| !matches!(it, Failure::Unsupported(_)))
                .map_or(Ok(()), Err)?;
            &own
        };
        match list.groups.get(group).map(|it| it.1) {
            Some(Listed::Active) => return Ok(true),
            Some(Listed::Share { is_active }) => return Ok(is_active),
            Some(Listed::Idle) | None => {}
        }
        let request =
            |_| m::DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
        let described = self.call(coordinator, 5, request).await?.groups.pop();
        let described = described.ok_or(Failure::Incomplete("group"))?;
        success(described.error_code, "DESCRIBE")?;
        Ok(!described.members.is_empty())
    }

    /// As [`Self::group_offsets`], with the coordinator. A broker that lists a group need not be that.
    pub(crate) async fn find_offsets(
        &self,
        (view, listed_by): (&SourceView, Option<&Address>),
        group: (&str, GroupKind),
    ) -> Result<(Address, GroupOffsets), Failure> {
        if let Some(broker) = listed_by {
            match self.group_offsets((view, broker), group, false).await {
                Err(failure) if failure.source_code() == Some(ErrorCode::NotCoordinator) => {}
                offsets => return Ok((broker.clone(), offsets?)),
            }
        }
        let coordinator = self.group_coordinator(view, group.0).await?;
        let offsets = self.group_offsets((view, &coordinator), group, false).await?;
        Ok((coordinator, offsets))
    }

    /// With `is_final`, a pending transaction is an error.
    pub(crate) async fn group_offsets(
        &self,
        (view, coordinator): (&SourceView, &Address),
        (group, kind): (&str, GroupKind),
        is_final: bool,
    ) -> Result<GroupOffsets, Failure> {
        if kind == GroupKind::Share {
            return self.start_offsets((view, coordinator), group).await;
        }
        let request = |version| {
            let request = m::OffsetFetchRequest::default().with_group_id(GroupId(text(group)));
            request.with_topics(None).with_require_stable(is_final && version >= 7)
        };
        let response = self.call(coordinator, 7, request).await?;
        success(response.error_code, "DESCRIBE")?;
        let mut offsets = GroupOffsets::new();
        for topic in response.topics {
            let name: Arc<str> = topic.name.as_str().into();
            for it in topic.partitions {
                success(it.error_code, "DESCRIBE")?;
                let value =
                    (it.committed_offset, it.metadata.as_deref().unwrap_or_default().into());
                offsets.extend(
                    (value.0 >= 0).then(|| ((Arc::clone(&name), it.partition_index), value)),
                );
            }
        }
        Ok(offsets)
    }

    pub(crate) async fn commit(
        &self,
        coordinator: &Address,
        (group, kind): (&str, GroupKind),
        offsets: &GroupOffsets,
    ) -> Result<(), Failure> {
        if kind == GroupKind::Share {
            return self.set_start_offsets(coordinator, group, offsets).await;
        }
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for ((name, index), (offset, metadata)) in offsets {
            let partition = OffsetCommitRequestPartition::default().with_partition_index(*index);
            let partition = partition
                .with_committed_offset(*offset)
                .with_committed_metadata(Some(text(metadata)));
            topics.entry(name).or_default().push(partition);
        }
        let topics = topics.into_iter().map(|(name, partitions)| {
            OffsetCommitRequestTopic::default()
                .with_name(TopicName(text(name)))
                .with_partitions(partitions)
        });
        let request = m::OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(topics.collect());
        let response = self.call(coordinator, 8, |_| request).await?;
        let mut codes =
            response.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
        match codes.find(|code| *code != 0) {
            Some(code) if code == ErrorCode::UnknownMemberId.code() => {
                Err(Failure::MembersAtSource)
            }
            code => success(code.unwrap_or(0), "READ"),
        }
    }
}
