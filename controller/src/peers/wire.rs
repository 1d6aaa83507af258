//! The messages of a quorum in the versions of Apache Kafka 3.9 to 4.4: bodies, without headers.
//!
//! Each speaks of one partition, `__cluster_metadata-0`. Answers tell the error twice: of the whole, and of the partition.

use std::ops::RangeInclusive;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset};
use protocol_compat::wire::{self, Field, Reader};

use super::schema::{
    BeginEpochPartition, BeginEpochRequest, ElectionResponse, ElectionResult, EndEpochPartition,
    EndEpochRequest, FetchNode, FetchPartition, FetchRequest, FetchResponse, FetchResult,
    SnapshotPartition, SnapshotRequest, SnapshotResponse, SnapshotResult, Topics, VotePartition,
    VoteRequest,
};
use super::{Answer, Batches, Fetch, Lineage, LogEnd, Replica, Request, Standing, Vote};
use crate::bootstrap::METADATA_TOPIC_ID;
use crate::decide::topics::METADATA_TOPIC;
use crate::image::Endpoint;
use crate::records::RecordError;

type Read<T> = Result<T, RecordError>;

/// Host and port.
pub type Address = (String, u16);

const UNSET: BrokerId = BrokerId(-1);

/// Key and version of each message.
const FETCH: (i16, i16) = (1, 18);
const VOTE: (i16, i16) = (52, 2);
const BEGIN_EPOCH: (i16, i16) = (53, 1);
const END_EPOCH: (i16, i16) = (54, 1);
const FETCH_SNAPSHOT: (i16, i16) = (59, 1);

/// That of Apache Kafka 3.9 and 4.0, which does not say how far the asker knows what is committed.
const OLDER_FETCH: (i16, i16) = (1, 17);
/// That of Apache Kafka 3.9, which has no pre-vote.
const OLDER_VOTE: (i16, i16) = (52, 1);

/// What these messages are, for the table of a listener: key, oldest and newest version.
pub const VERSIONS: [(i16, i16, i16); 5] = [
    (FETCH.0, OLDER_FETCH.1, FETCH.1),
    (VOTE.0, OLDER_VOTE.1, VOTE.1),
    (BEGIN_EPOCH.0, BEGIN_EPOCH.1, BEGIN_EPOCH.1),
    (END_EPOCH.0, END_EPOCH.1, END_EPOCH.1),
    (FETCH_SNAPSHOT.0, FETCH_SNAPSHOT.1, FETCH_SNAPSHOT.1),
];

/// The API key of a request, and the versions in which it can be sent.
#[must_use]
pub fn api(request: &Request) -> (i16, RangeInclusive<i16>) {
    let (key, oldest, newest) = VERSIONS[match request {
        Request::Fetch(_) => 0,
        Request::Vote(_) => 1,
        Request::BeginEpoch { .. } => 2,
        Request::EndEpoch { .. } => 3,
        Request::FetchSnapshot { .. } => 4,
    }];
    (key, oldest..=newest)
}

/// Who speaks.
#[derive(Clone, Debug)]
pub struct Speaker {
    /// Its cluster: those of others are refused.
    pub cluster_id: String,
    /// The node.
    pub id: BrokerId,
    /// Where it is reached, as leader.
    pub endpoints: Vec<Endpoint>,
}

fn by_name<P>(partition: P) -> Topics<P> {
    vec![(METADATA_TOPIC.to_owned(), vec![partition])]
}

/// The first partition of a message, which must name no topic but `expected`.
fn partition<P, T: PartialEq<E>, E>(topics: Topics<P, T>, expected: E) -> Read<P> {
    if topics.iter().any(|(topic, _)| *topic != expected) {
        return Err(RecordError::Malformed("the topic is not the metadata topic"));
    }
    first_partition(topics)
}

fn first_partition<P, T>(topics: Topics<P, T>) -> Read<P> {
    let first = topics.into_iter().flat_map(|(_, partitions)| partitions).next();
    first.ok_or(RecordError::Malformed("the message has no partition"))
}

fn encode(version: i16, message: &impl Field) -> Bytes {
    wire::encode(version, true, |writer| writer.put(message))
}

fn keyed((key, version): (i16, i16), request: &impl Field) -> (i16, i16, Bytes) {
    (key, version, encode(version, request))
}

fn decode<T: Field>(version: i16, body: &[u8]) -> Read<T> {
    Ok(Reader::new(body, version, true).untrusted().get("message")?)
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn unsigned(number: i64) -> Read<u64> {
    u64::try_from(number).map_err(|_| RecordError::Malformed("negative size or position"))
}

impl Speaker {
    /// Key, version and body of a request. `newest` is the peer's newest version of its API, if known.
    #[must_use]
    pub fn request(
        &self,
        to: BrokerId,
        request: &Request,
        newest: Option<i16>,
    ) -> (i16, i16, Bytes) {
        self.request_with(to, request, newest, &Lineage::default())
    }

    /// As [`Self::request`], with the sender's lineage.
    #[must_use]
    pub fn request_with(
        &self,
        to: BrokerId,
        request: &Request,
        newest: Option<i16>,
        lineage: &Lineage,
    ) -> (i16, i16, Bytes) {
        let lineage = lineage.encode();
        let cluster_id = Some(self.cluster_id.clone());
        let listeners = || {
            self.endpoints.iter().map(|it| (it.name.clone(), it.host.clone(), it.port)).collect()
        };
        match *request {
            Request::Vote(vote) => {
                let api = if newest == Some(OLDER_VOTE.1) { OLDER_VOTE } else { VOTE };
                let vote = if vote.is_pre_vote && api == OLDER_VOTE { probe(vote) } else { vote };
                let topics = by_name(VotePartition {
                    index: 0,
                    epoch: vote.epoch,
                    replica_id: vote.candidate.id,
                    replica_directory: vote.candidate.directory,
                    voter_directory: vote.voter,
                    last_epoch: vote.last.epoch,
                    last_offset: vote.last.offset,
                    pre_vote: vote.is_pre_vote,
                });
                keyed(api, &VoteRequest { cluster_id, voter_id: to, topics, lineage })
            }
            Request::BeginEpoch { leader, epoch } => {
                let topics = by_name(BeginEpochPartition { leader, epoch, ..Default::default() });
                keyed(
                    BEGIN_EPOCH,
                    &BeginEpochRequest {
                        cluster_id,
                        voter_id: to,
                        topics,
                        listeners: listeners(),
                        lineage,
                    },
                )
            }
            Request::EndEpoch { leader, epoch, ref successors } => {
                let candidates =
                    successors.iter().map(|&id| Replica { id, directory: None }).collect();
                let topics = by_name(EndEpochPartition { index: 0, leader, epoch, candidates });
                keyed(
                    END_EPOCH,
                    &EndEpochRequest { cluster_id, topics, listeners: listeners(), lineage },
                )
            }
            Request::Fetch(fetch) => {
                let partition = FetchPartition {
                    epoch: fetch.epoch,
                    fetch_offset: fetch.end.offset,
                    last_fetched_epoch: fetch.end.epoch,
                    directory: fetch.replica.directory,
                    high_watermark: Some(fetch.high_watermark),
                    ..Default::default()
                };
                let request = FetchRequest {
                    max_wait_ms: i32::try_from(fetch.wait_ms).unwrap_or(i32::MAX),
                    topics: vec![(METADATA_TOPIC_ID.0, vec![partition])],
                    cluster_id,
                    replica_id_and_epoch: Some((fetch.replica.id, -1)),
                    lineage,
                    ..Default::default()
                };
                keyed(if newest >= Some(FETCH.1) { FETCH } else { OLDER_FETCH }, &request)
            }
            Request::FetchSnapshot { replica, epoch, snapshot, position } => {
                let Replica { id: replica_id, directory } = replica;
                let position = signed(position);
                let topics =
                    by_name(SnapshotPartition { index: 0, epoch, snapshot, position, directory });
                let request = SnapshotRequest {
                    replica_id,
                    topics,
                    cluster_id,
                    lineage,
                    ..Default::default()
                };
                keyed(FETCH_SNAPSHOT, &request)
            }
        }
    }

    /// Reads a request.
    ///
    /// # Errors
    /// Another cluster, another voter, or bytes that are none.
    pub fn read_request(&self, key: i16, version: i16, body: &[u8]) -> Result<Request, ErrorCode> {
        let (cluster, to, request) =
            read_request(key, version, body).map_err(|_| ErrorCode::InvalidRequest)?;
        if cluster.is_some_and(|cluster| cluster != self.cluster_id) {
            return Err(ErrorCode::InconsistentClusterId);
        }
        if to != UNSET && to != self.id {
            return Err(ErrorCode::InvalidVoterKey);
        }
        Ok(request)
    }
}

/// The leader's address on a listener, according to the body of its BeginQuorumEpoch request.
#[must_use]
pub fn announced_address(body: &[u8], listener: &str) -> Option<Address> {
    let BeginEpochRequest { listeners, .. } = decode(BEGIN_EPOCH.1, body).ok()?;
    let mut named = listeners.into_iter().filter(|(name, ..)| name.eq_ignore_ascii_case(listener));
    named.next().map(|(_, host, port)| (host, port)).filter(|(host, _)| !host.is_empty())
}

/// The cluster that is meant, the voter that is meant, and the request.
fn read_request(key: i16, version: i16, body: &[u8]) -> Read<(Option<String>, BrokerId, Request)> {
    match (key, version) {
        VOTE | OLDER_VOTE => {
            let VoteRequest { cluster_id, voter_id, topics, .. } = decode(version, body)?;
            let vote = partition(topics, METADATA_TOPIC)?;
            let vote = Vote {
                candidate: Replica { id: vote.replica_id, directory: vote.replica_directory },
                epoch: vote.epoch,
                last: LogEnd { epoch: vote.last_epoch, offset: vote.last_offset },
                voter: vote.voter_directory,
                is_pre_vote: vote.pre_vote,
            };
            Ok((cluster_id, voter_id, Request::Vote(vote)))
        }
        BEGIN_EPOCH => {
            let BeginEpochRequest { cluster_id, voter_id, topics, .. } = decode(version, body)?;
            let BeginEpochPartition { leader, epoch, .. } = partition(topics, METADATA_TOPIC)?;
            Ok((cluster_id, voter_id, Request::BeginEpoch { leader, epoch }))
        }
        END_EPOCH => {
            let EndEpochRequest { cluster_id, topics, .. } = decode(version, body)?;
            let EndEpochPartition { leader, epoch, candidates, .. } =
                partition(topics, METADATA_TOPIC)?;
            let successors = candidates.iter().map(|candidate| candidate.id).collect();
            Ok((cluster_id, UNSET, Request::EndEpoch { leader, epoch, successors }))
        }
        FETCH | OLDER_FETCH => {
            let request: FetchRequest = decode(version, body)?;
            let id = request.replica_id_and_epoch.map_or(UNSET, |(id, _)| id);
            let fetch = partition(request.topics, METADATA_TOPIC_ID.0)?;
            let fetch = Fetch {
                replica: Replica { id, directory: fetch.directory },
                epoch: fetch.epoch,
                end: LogEnd { epoch: fetch.last_fetched_epoch, offset: fetch.fetch_offset },
                high_watermark: fetch.high_watermark.unwrap_or(Offset(i64::MAX)),
                wait_ms: u64::try_from(request.max_wait_ms).unwrap_or(0),
            };
            Ok((request.cluster_id, UNSET, Request::Fetch(fetch)))
        }
        FETCH_SNAPSHOT => {
            let SnapshotRequest { replica_id: id, topics, cluster_id, .. } = decode(version, body)?;
            let SnapshotPartition { epoch, snapshot, position, directory, .. } =
                partition(topics, METADATA_TOPIC)?;
            let (replica, position) = (Replica { id, directory }, unsigned(position)?);
            Ok((cluster_id, UNSET, Request::FetchSnapshot { replica, epoch, snapshot, position }))
        }
        _ => Err(RecordError::UnknownVersion { api_key: key, version }),
    }
}

/// The lineage of a request's sender. It is empty if the sender states none.
#[must_use]
pub fn request_lineage(key: i16, version: i16, body: &[u8]) -> Lineage {
    let field = match (key, version) {
        VOTE | OLDER_VOTE => decode(version, body).map(|it: VoteRequest| it.lineage),
        BEGIN_EPOCH => decode(version, body).map(|it: BeginEpochRequest| it.lineage),
        END_EPOCH => decode(version, body).map(|it: EndEpochRequest| it.lineage),
        FETCH | OLDER_FETCH => decode(version, body).map(|it: FetchRequest| it.lineage),
        FETCH_SNAPSHOT => decode(version, body).map(|it: SnapshotRequest| it.lineage),
        _ => Ok(Bytes::new()),
    };
    Lineage::decode(&field.unwrap_or_default())
}

/// As [`request_lineage`], for the response to a request with this key.
#[must_use]
pub fn answer_lineage(key: i16, body: &[u8]) -> Lineage {
    let field = if key == FETCH.0 {
        decode(FETCH.1, body).map(|it: FetchResponse| it.lineage)
    } else if key == FETCH_SNAPSHOT.0 {
        decode(FETCH_SNAPSHOT.1, body).map(|it: SnapshotResponse| it.lineage)
    } else {
        decode(election_version(key), body).map(|it: ElectionResponse| it.lineage)
    };
    Lineage::decode(&field.unwrap_or_default())
}

fn election_version(key: i16) -> i16 {
    if key == VOTE.0 { VOTE.1 } else { BEGIN_EPOCH.1 }
}

/// The body of the answer to a request with this key.
#[must_use]
pub fn answer(key: i16, told: Standing, answer: &Answer, leader_at: Option<&Address>) -> Bytes {
    answer_with(key, told, answer, leader_at, &Lineage::default())
}

/// As [`answer`], with the sender's lineage.
#[must_use]
pub fn answer_with(
    key: i16,
    told: Standing,
    answer: &Answer,
    leader_at: Option<&Address>,
    lineage: &Lineage,
) -> Bytes {
    let lineage = lineage.encode();
    let error_code = match answer {
        Answer::Refused(code) => code.code(),
        _ => 0,
    };
    let current_leader = Some(told);
    // A node that has just joined does not know the leader's address.
    let node = told.leader.zip(leader_at).map(|(id, (host, port))| (id, host.clone(), *port));
    if key == FETCH.0 {
        let mut result = FetchResult { error_code, current_leader, ..Default::default() };
        match answer {
            Answer::Diverging(end) => result.diverging_epoch = Some((end.epoch, end.offset)),
            Answer::Snapshot(snapshot) => result.snapshot = Some(*snapshot),
            Answer::Records { batches, high_watermark } => {
                result.high_watermark = Some(*high_watermark);
                result.records = batches.bytes().clone();
            }
            _ => {}
        }
        let node =
            node.map(|(id, host, port)| FetchNode { id, host, port: port.into(), rack: None });
        let (topics, nodes) = (vec![(METADATA_TOPIC_ID.0, vec![result])], Vec::from_iter(node));
        encode(FETCH.1, &FetchResponse { topics, nodes, lineage, ..Default::default() })
    } else if key == FETCH_SNAPSHOT.0 {
        let mut result = SnapshotResult { error_code, current_leader, ..Default::default() };
        if let Answer::Piece { snapshot, size, position, bytes } = answer {
            result.snapshot = *snapshot;
            result.size = signed(*size);
            result.position = signed(*position);
            result.bytes = bytes.clone();
        }
        let (topics, nodes) = (by_name(result), Vec::from_iter(node));
        encode(FETCH_SNAPSHOT.1, &SnapshotResponse { topics, nodes, lineage, ..Default::default() })
    } else {
        let Standing { leader, epoch } = told;
        let vote_granted = matches!(answer, Answer::Vote { is_granted: true });
        let result = ElectionResult { index: 0, error_code, leader, epoch, vote_granted };
        let (topics, nodes) = (by_name(result), Vec::from_iter(node));
        encode(election_version(key), &ElectionResponse { error_code: 0, topics, nodes, lineage })
    }
}

/// Reads the answer to a request with this key, and where the leader is, if it says that.
///
/// # Errors
/// Bytes that are none.
pub fn read_answer(
    key: i16,
    body: &Bytes,
) -> Result<(Standing, Answer, Option<Address>), RecordError> {
    if key == FETCH.0 {
        read_fetched(decode(FETCH.1, body)?)
    } else if key == FETCH_SNAPSHOT.0 {
        read_piece(decode(FETCH_SNAPSHOT.1, body)?)
    } else {
        read_election(key, decode(election_version(key), body)?)
    }
}

/// As [`read_answer`], for the response to a request that was sent in this version.
///
/// # Errors
/// The body is malformed.
pub fn read_answer_to(
    request: &Request,
    version: i16,
    body: &Bytes,
) -> Result<(Standing, Answer, Option<Address>), RecordError> {
    let (told, answer, leader_at) = read_answer(api(request).0, body)?;
    let answer = match (request, answer) {
        (
            Request::Vote(vote),
            Answer::Refused(ErrorCode::FencedLeaderEpoch | ErrorCode::InvalidRequest),
        ) if vote.is_pre_vote && version == OLDER_VOTE.1 => {
            Answer::Vote { is_granted: would_grant(vote, told) }
        }
        (_, answer) => answer,
    };
    Ok((told, answer, leader_at))
}

/// Replaces a pre-vote for a voter that has none. Every voter rejects a candidate of epoch 0
/// without changing its state, and its response names its epoch and leader.
fn probe(vote: Vote) -> Vote {
    Vote { epoch: LeaderEpoch(0), last: LogEnd::default(), is_pre_vote: false, ..vote }
}

/// The outcome of a pre-vote, from the response to its [`probe`]. The real vote compares the logs.
fn would_grant(vote: &Vote, voter: Standing) -> bool {
    if vote.last.offset.0 == 0 {
        // A voter that has seen an election may have records, which an empty log must not replace.
        return voter.epoch.0 == 0;
    }
    voter.epoch < vote.epoch || voter.leader.is_none_or(|leader| leader == vote.candidate.id)
}

type Response = (Standing, Answer, Option<Address>);

/// Of a node that refuses a message whole.
const UNKNOWN: Standing = Standing { epoch: LeaderEpoch(0), leader: None };

fn refused(code: i16) -> Answer {
    Answer::Refused(ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError))
}

fn leader_address(
    told: Standing,
    nodes: impl IntoIterator<Item = (BrokerId, String, u16)>,
) -> Option<Address> {
    nodes.into_iter().find(|(id, ..)| told.leader == Some(*id)).map(|(_, host, port)| (host, port))
}

fn read_election(key: i16, response: ElectionResponse) -> Read<Response> {
    if response.error_code != 0 {
        return Ok((UNKNOWN, refused(response.error_code), None));
    }
    let result = partition(response.topics, METADATA_TOPIC)?;
    let answer = match result.error_code {
        0 if key == VOTE.0 => Answer::Vote { is_granted: result.vote_granted },
        0 => Answer::Heard,
        code => refused(code),
    };
    let told = Standing { epoch: result.epoch, leader: result.leader };
    Ok((told, answer, leader_address(told, response.nodes)))
}

fn read_fetched(response: FetchResponse) -> Read<Response> {
    if response.error_code != 0 {
        return Ok((UNKNOWN, refused(response.error_code), None));
    }
    let result = first_partition(response.topics)?;
    let answer = match (result.error_code, result.snapshot, result.diverging_epoch) {
        (0, Some(snapshot), _) if snapshot.offset.0 >= 0 => Answer::Snapshot(snapshot),
        (0, _, Some((epoch, offset))) if epoch.0 >= 0 => {
            Answer::Diverging(LogEnd { epoch, offset })
        }
        (0, ..) => Answer::Records {
            batches: Batches::read(result.records)
                .map_err(|_| RecordError::Malformed("corrupt batch"))?,
            high_watermark: result.high_watermark.unwrap_or_default(),
        },
        (code, ..) => refused(code),
    };
    let told = result.current_leader.unwrap_or(UNKNOWN);
    let address = |node: FetchNode| Some((node.id, node.host, node.port.try_into().ok()?));
    Ok((told, answer, leader_address(told, response.nodes.into_iter().filter_map(address))))
}

fn read_piece(response: SnapshotResponse) -> Read<Response> {
    if response.error_code != 0 {
        return Ok((UNKNOWN, refused(response.error_code), None));
    }
    let result = partition(response.topics, METADATA_TOPIC)?;
    let (size, position) = (unsigned(result.size)?, unsigned(result.position)?);
    let answer = match result.error_code {
        0 => Answer::Piece { snapshot: result.snapshot, size, position, bytes: result.bytes },
        code => refused(code),
    };
    let told = result.current_leader.unwrap_or(UNKNOWN);
    Ok((told, answer, leader_address(told, response.nodes)))
}

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
