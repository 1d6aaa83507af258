//! A member of a classic group, in few words: for stories of several members.

use std::time::Duration;

use bytes::Bytes;
use integration::harness::wait_for;
pub(crate) use integration::load::committed;
use integration::wire::Client;
use integration::wire::requests::{text, topic_name};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    DescribeGroupsRequest, FindCoordinatorRequest, GroupId, HeartbeatRequest, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, OffsetCommitRequest, OffsetFetchRequest,
    SyncGroupRequest, SyncGroupResponse,
};

pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// One member with a connection of its own. Its fields are what its next requests say.
pub(crate) struct Member {
    pub(crate) client: Client,
    pub(crate) group: String,
    /// Version of JoinGroup.
    pub(crate) version: i16,
    pub(crate) id: String,
    pub(crate) instance: Option<String>,
    pub(crate) generation: i32,
    pub(crate) protocols: Vec<(String, Bytes)>,
    pub(crate) kind: String,
    pub(crate) session_ms: i32,
    pub(crate) rebalance_ms: i32,
}

impl Member {
    /// A member that has not joined, once the group has a coordinator that has loaded.
    pub(crate) fn new(mut client: Client, group: &str) -> Self {
        wait_for_coordinator(&mut client, group);
        Self {
            client,
            group: group.to_owned(),
            version: 9,
            id: String::new(),
            instance: None,
            generation: -1,
            protocols: vec![("range".to_owned(), Bytes::from_static(b"meta"))],
            kind: "consumer".to_owned(),
            session_ms: 30_000,
            rebalance_ms: 30_000,
        }
    }

    pub(crate) fn named(mut self, instance: &str) -> Self {
        self.instance = Some(instance.to_owned());
        self
    }

    pub(crate) fn speaking(mut self, protocols: &[&str]) -> Self {
        let meta = Bytes::from_static(b"meta");
        self.protocols = protocols.iter().map(|name| ((*name).to_owned(), meta.clone())).collect();
        self
    }

    fn instance(&self) -> Option<kafka_protocol::protocol::StrBytes> {
        self.instance.as_deref().map(text)
    }

    pub(crate) fn join_request(&self) -> JoinGroupRequest {
        let protocols = self.protocols.iter().map(|(name, metadata)| {
            JoinGroupRequestProtocol::default()
                .with_name(text(name))
                .with_metadata(metadata.clone())
        });
        let request = JoinGroupRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_session_timeout_ms(self.session_ms)
            .with_rebalance_timeout_ms(self.rebalance_ms)
            .with_member_id(text(&self.id))
            .with_protocol_type(text(&self.kind))
            .with_protocols(protocols.collect());
        if self.version >= 5 { request.with_group_instance_id(self.instance()) } else { request }
    }

    /// Asks for an id (KIP-394).
    pub(crate) fn ask_id(&mut self) {
        self.id.clear();
        let asked = self.client.call(self.version, &self.join_request());
        assert_eq!(asked.error_code, 79, "{asked:?}");
        self.id = asked.member_id.to_string();
    }

    /// Sends a JoinGroup, which may have to wait for others; asks for an id before, where one is needed.
    pub(crate) fn begin_join(&mut self) -> i32 {
        if self.version >= 4 && self.id.is_empty() && self.instance.is_none() {
            self.ask_id();
        }
        self.client.send(self.version, &self.join_request()).expect("sends")
    }

    /// The answer to a JoinGroup; takes id and generation from it.
    pub(crate) fn end_join(&mut self, sent: i32) -> JoinGroupResponse {
        let answer =
            self.client.receive::<JoinGroupRequest>(self.version, sent).expect("an answer");
        if answer.error_code == 0 {
            self.id = answer.member_id.to_string();
            self.generation = answer.generation_id;
        }
        answer
    }

    pub(crate) fn join(&mut self) -> JoinGroupResponse {
        let sent = self.begin_join();
        self.end_join(sent)
    }

    pub(crate) fn begin_sync(&mut self, parts: &[(&str, &'static [u8])]) -> i32 {
        let parts = parts.iter().map(|(member, bytes)| {
            SyncGroupRequestAssignment::default()
                .with_member_id(text(member))
                .with_assignment(Bytes::from_static(bytes))
        });
        let request = SyncGroupRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_generation_id(self.generation)
            .with_member_id(text(&self.id))
            .with_group_instance_id(self.instance())
            .with_assignments(parts.collect());
        self.client.send(4, &request).expect("sends")
    }

    pub(crate) fn end_sync(&mut self, sent: i32) -> SyncGroupResponse {
        self.client.receive::<SyncGroupRequest>(4, sent).expect("an answer")
    }

    pub(crate) fn sync(&mut self, parts: &[(&str, &'static [u8])]) -> SyncGroupResponse {
        let sent = self.begin_sync(parts);
        self.end_sync(sent)
    }

    pub(crate) fn beat(&mut self) -> i16 {
        let request = HeartbeatRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_generation_id(self.generation)
            .with_member_id(text(&self.id))
            .with_group_instance_id(self.instance());
        self.client.call(4, &request).error_code
    }

    /// Beats until the group says that it rebalances.
    pub(crate) fn await_rebalance(&mut self) {
        let mut last = 0;
        let told = wait_for(LIMIT, || {
            last = self.beat();
            (last == 27).then_some(())
        });
        assert!(told.is_some(), "{} is not told to join again: {last}", self.id);
    }

    /// Leaves by id and instance; the code of the member.
    pub(crate) fn leave(&mut self) -> i16 {
        let identity = MemberIdentity::default()
            .with_member_id(text(&self.id))
            .with_group_instance_id(self.instance());
        leave(&mut self.client, &self.group, vec![identity])[0]
    }

    /// Commits offset `offset` of partition 0 in version 8.
    pub(crate) fn commit(&mut self, topic: &str, offset: i64) -> i16 {
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(0)
            .with_committed_offset(offset)
            .with_committed_metadata(Some(text("")));
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_generation_id_or_member_epoch(self.generation)
            .with_member_id(text(&self.id))
            .with_group_instance_id(self.instance())
            .with_topics(vec![
                OffsetCommitRequestTopic::default()
                    .with_name(topic_name(topic))
                    .with_partitions(vec![partition]),
            ]);
        self.client.call(8, &request).topics[0].partitions[0].error_code
    }
}

/// LeaveGroup v5: a code for each member.
pub(crate) fn leave(client: &mut Client, group: &str, members: Vec<MemberIdentity>) -> Vec<i16> {
    let request =
        LeaveGroupRequest::default().with_group_id(GroupId(text(group))).with_members(members);
    let answer = client.call(5, &request);
    assert_eq!(answer.error_code, 0, "{answer:?}");
    answer.members.iter().map(|member| member.error_code).collect()
}

/// Waits until the group has a coordinator that has loaded.
pub(crate) fn wait_for_coordinator(client: &mut Client, group: &str) {
    let find = FindCoordinatorRequest::default().with_key(text(group));
    let fetch = OffsetFetchRequest::default().with_group_id(GroupId(text(group))).with_topics(None);
    let ready = wait_for(LIMIT, || {
        let found = client.call(3, &find).error_code == 0;
        (found && client.call(6, &fetch).error_code == 0).then_some(())
    });
    assert!(ready.is_some(), "a coordinator for {group}");
}

/// State, protocol type, protocol and, for each member, client host, metadata and assignment.
pub(crate) type Described = (String, String, String, Vec<(Bytes, Bytes)>);

pub(crate) fn describe(client: &mut Client, group: &str) -> Described {
    let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
    let answer = client.call(5, &request).groups.remove(0);
    let members =
        answer.members.iter().map(|m| (m.member_metadata.clone(), m.member_assignment.clone()));
    (
        answer.group_state.to_string(),
        answer.protocol_type.to_string(),
        answer.protocol_data.to_string(),
        members.collect(),
    )
}

/// Waits until a group is in a state with so many members.
pub(crate) fn await_state(client: &mut Client, group: &str, state: &str, members: usize) {
    let mut last = None;
    let there = wait_for(LIMIT, || {
        let (now, _, _, list) = describe(client, group);
        let there = now == state && list.len() == members;
        last = Some((now, list.len()));
        there.then_some(())
    });
    assert!(there.is_some(), "{group} is {last:?}, not {state} with {members}");
}

/// Joins all of a new group at once and has the first lead; every one gets its id's place as its part.
pub(crate) fn stable(members: &mut [Member]) {
    const PARTS: [&[u8]; 4] = [b"0", b"1", b"2", b"3"];
    // The first is alone at first, so that it leads.
    members[0].join();
    for at in 1..members.len() {
        let (before, new) = members.split_at_mut(at);
        let new = &mut new[0];
        let sent = new.begin_join();
        let mut joins = Vec::new();
        for member in before.iter_mut() {
            member.await_rebalance();
            joins.push(member.begin_join());
        }
        for (member, sent) in before.iter_mut().zip(joins) {
            assert_eq!(member.end_join(sent).error_code, 0);
        }
        assert_eq!(new.end_join(sent).error_code, 0);
    }
    let ids: Vec<String> = members.iter().map(|member| member.id.clone()).collect();
    let parts: Vec<(&str, &'static [u8])> = ids.iter().map(String::as_str).zip(PARTS).collect();
    let syncs: Vec<i32> = (0..members.len())
        .rev()
        .map(|at| members[at].begin_sync(if at == 0 { &parts } else { &[] }))
        .collect();
    for (at, sent) in (0..members.len()).rev().zip(syncs) {
        let synced = members[at].end_sync(sent);
        assert_eq!((synced.error_code, &synced.assignment[..]), (0, PARTS[at]));
    }
}
