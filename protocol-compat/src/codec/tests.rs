//! The served APIs on the bodies that Kafka's Java classes made (`testdata/vectors.tsv.gz`), and on hostile ones.

use std::io::Read;

use kafka_protocol::messages as m;
use proptest::prelude::*;

use super::offsets as o;
use super::share_state as st;
use super::streams as s;
use super::txn_markers as t;
use super::*;

struct Vector {
    request: bool,
    key: i16,
    version: i16,
    body: Bytes,
}

fn vectors() -> Vec<Vector> {
    let mut text = String::new();
    let packed = &include_bytes!("../../testdata/vectors.tsv.gz")[..];
    flate2::read::GzDecoder::new(packed).read_to_string(&mut text).expect("testdata");
    let byte = |hex: &str| u8::from_str_radix(hex, 16).expect("hex");
    text.lines()
        .map(|line| {
            let columns: Vec<&str> = line.split('\t').collect();
            let hex = if columns[3] == "-" { "" } else { columns[3] };
            let body: Vec<u8> =
                (0..hex.len() / 2).map(|at| byte(&hex[2 * at..2 * at + 2])).collect();
            Vector {
                request: columns[0] == "request",
                key: columns[1].parse().expect("key"),
                version: columns[2].parse().expect("version"),
                body: body.into(),
            }
        })
        .collect()
}

/// Those of versions that Kafka 4.0 removed.
fn old_vectors() -> Vec<Vector> {
    crate::testdata::old_vectors()
        .into_iter()
        .filter(|vector| vector.kind != "messages")
        .map(|vector| Vector {
            request: vector.kind == "request",
            key: vector.key,
            version: vector.version,
            body: vector.old,
        })
        .collect()
}

fn again<Q: Decodable + Encodable, A: Decodable + Encodable>(vector: &Vector) -> Option<BytesMut> {
    let row = api_table::find(vector.key).expect("served");
    let max = if vector.request { row.request_max } else { row.response_max };
    let version = vector.version.min(max);
    let mut out = BytesMut::new();
    if vector.request {
        let request: Q = decode_request(vector.key, vector.version, vector.body.clone()).ok()?;
        request.encode(&mut out, version).ok()?;
    } else {
        let response = A::decode(&mut vector.body.clone(), version).ok()?;
        encode_response(vector.key, vector.version, 7, &response, &mut out).ok()?;
        let header =
            if row.is_flexible(vector.version) && vector.key != API_VERSIONS { 9 } else { 8 };
        assert_eq!(&out[..4], &i32::try_from(out.len() - 4).expect("small").to_be_bytes()[..]);
        out = out.split_off(header);
    }
    Some(out)
}

fn round_trip(vector: &Vector) -> Option<BytesMut> {
    macro_rules! of { ($($key:literal $q:ident $a:ident),*) => { match vector.key {
        $($key => again::<m::$q, m::$a>(vector),)*
        27 => again::<t::WriteTxnMarkersRequest, t::WriteTxnMarkersResponse>(vector),
        8 => again::<o::OffsetCommitRequest, o::OffsetCommitResponse>(vector),
        9 => again::<o::OffsetFetchRequest, o::OffsetFetchResponse>(vector),
        28 => again::<o::TxnOffsetCommitRequest, o::TxnOffsetCommitResponse>(vector),
        85 => again::<st::WriteShareGroupStateRequest, st::WriteShareGroupStateResponse>(vector),
        87 => again::<
            st::ReadShareGroupStateSummaryRequest,
            st::ReadShareGroupStateSummaryResponse,
        >(vector),
        88 => again::<s::StreamsGroupHeartbeatRequest, s::StreamsGroupHeartbeatResponse>(vector),
        89 => again::<s::StreamsGroupDescribeRequest, s::StreamsGroupDescribeResponse>(vector),
        93 => again::<
            s::StreamsGroupTopologyDescriptionUpdateRequest,
            s::StreamsGroupTopologyDescriptionUpdateResponse,
        >(vector),
        key => panic!("key {key} has no types") } } }
    crate::cold_apis!(of)
}

fn encoded<T: Encodable>(vector: &Vector, response: &T) -> BytesMut {
    let mut out = BytesMut::new();
    encode_response(vector.key, vector.version, 7, response, &mut out).expect("encodes");
    out.split_off(9)
}

/// The size of a compact array or text at the front of `body`.
fn take_size(body: &mut Bytes) -> Option<usize> {
    use bytes::Buf;
    let byte = body.get_u8();
    assert!(byte < 0x80, "the vectors have short ones only");
    usize::from(byte).checked_sub(1)
}

fn take_text(body: &mut Bytes) -> Option<kafka_protocol::protocol::StrBytes> {
    let size = take_size(body)?;
    Some(kafka_protocol::protocol::StrBytes::from_utf8(body.split_to(size)).expect("UTF-8"))
}

fn delete_groups_again(vector: &Vector) -> BytesMut {
    use bytes::Buf;
    let mut body = vector.body.clone();
    let mut answer = DeleteGroupsResponse::default();
    answer.response.throttle_time_ms = body.get_i32();
    for _ in 0..take_size(&mut body).expect("an array") {
        let group = m::GroupId(take_text(&mut body).expect("a group"));
        let code = body.get_i16();
        answer.messages.push(take_text(&mut body));
        assert_eq!(body.get_u8(), 0, "no tags");
        let result = m::delete_groups_response::DeletableGroupResult::default();
        answer.response.results.push(result.with_group_id(group).with_error_code(code));
    }
    encoded(vector, &answer)
}

fn log_dirs_again(vector: &Vector) -> BytesMut {
    use bytes::Buf;
    use m::describe_log_dirs_response as r;
    let mut body = vector.body.clone();
    let mut answer = DescribeLogDirsResponse::default();
    answer.response.throttle_time_ms = body.get_i32();
    answer.response.error_code = body.get_i16();
    for _ in 0..take_size(&mut body).expect("an array") {
        let mut result = r::DescribeLogDirsResult::default().with_error_code(body.get_i16());
        result.log_dir = take_text(&mut body).expect("a path");
        for _ in 0..take_size(&mut body).expect("an array") {
            let name = m::TopicName(take_text(&mut body).expect("a topic"));
            let mut topic = r::DescribeLogDirsTopic::default().with_name(name);
            for _ in 0..take_size(&mut body).expect("an array") {
                topic.partitions.push(
                    r::DescribeLogDirsPartition::default()
                        .with_partition_index(body.get_i32())
                        .with_partition_size(body.get_i64())
                        .with_offset_lag(body.get_i64())
                        .with_is_future_key(body.get_u8() != 0),
                );
                assert_eq!(body.get_u8(), 0, "no tags");
            }
            assert_eq!(body.get_u8(), 0, "no tags");
            result.topics.push(topic);
        }
        result.total_bytes = body.get_i64();
        result.usable_bytes = body.get_i64();
        answer.cordoned.push(body.get_u8() != 0);
        assert_eq!(body.get_u8(), 0, "no tags");
        answer.response.results.push(result);
    }
    encoded(vector, &answer)
}

/// Puts the switch back that is read over: the last field, before a byte for no tagged fields.
fn add_voter_again(vector: &Vector) -> BytesMut {
    let mut again = round_trip(vector).expect("decodes");
    let at = again.len() - 1;
    again.truncate(at);
    again.put_u8(vector.body[at]);
    again.put_u8(0);
    again
}

/// Puts back what version 2 adds to requests of share groups, which is read beside them.
fn share_request_again(vector: &Vector) -> BytesMut {
    let again = round_trip(vector).expect("decodes");
    let places = ["ShareAcquireMode", "IsRenewAck"].map(|field| {
        guard::places(vector.key, vector.version, &vector.body, field).expect("a request")
    });
    let at = places.iter().flatten().min().copied().expect("one of them");
    let end = at + places.iter().flatten().count();
    let modes = ShareModes::read(vector.key, vector.version, &vector.body);
    let is_set = vector.body[at..end].iter().filter(|byte| **byte != 0).count();
    assert_eq!(usize::from(modes.is_record_limit) + usize::from(modes.is_renew), is_set);
    BytesMut::from(&[&again[..at], &vector.body[at..end], &again[at..]].concat()[..])
}

fn share_acknowledge_again(vector: &Vector) -> BytesMut {
    use bytes::Buf;
    use kafka_protocol::protocol::Decodable;
    let mut rest = vector.body.clone();
    rest.advance(6);
    take_text(&mut rest);
    let front = &vector.body[..vector.body.len() - rest.len()];
    let lock_timeout_ms = rest.get_i32();
    let mut known = Bytes::from([front, &rest[..]].concat());
    let response = m::ShareAcknowledgeResponse::decode(&mut known, 1).expect("of version 1");
    encoded(vector, &ShareAcknowledgeResponse { response, lock_timeout_ms })
}

fn unregister_controller_again(vector: &Vector) -> BytesMut {
    use bytes::Buf;
    let mut body = vector.body.clone();
    let mut out = BytesMut::new();
    if vector.request {
        let request: UnregisterControllerRequest = decode_request(94, 0, body).expect("decodes");
        request.encode(&mut out, 0).expect("encodes");
        return out;
    }
    let answer = UnregisterControllerResponse {
        throttle_time_ms: body.get_i32(),
        error_code: body.get_i16(),
        error_message: take_text(&mut body),
    };
    encoded(vector, &answer)
}

/// Excludes the Raft messages, whose codec is in the controller.
fn is_served(vector: &Vector) -> bool {
    let mut rows = api_table::TABLE.iter().chain(api_table::CONTROLLER_TABLE);
    rows.any(|row| row.key == vector.key && row.supports(vector.version))
}

#[test]
fn every_version_served_is_read_and_written_as_by_kafkas_classes() {
    let mut seen = std::collections::BTreeSet::new();
    for vector in vectors().iter().chain(&old_vectors()) {
        let row = api_table::find(vector.key).filter(|_| is_served(vector));
        // Older ones are rewritten.
        if row.is_none_or(|row| row.key < 2 || vector.version < row.crate_min) {
            continue;
        }
        seen.insert((vector.key, vector.version));
        // What the newer versions add to requests of ApiVersions is read over, not kept.
        if vector.request && (vector.key, vector.version) == (API_VERSIONS, 5) {
            assert_eq!(guard::check(vector.key, vector.version, &vector.body), Ok(()));
            continue;
        }
        let again = match (vector.request, vector.key, vector.version) {
            (false, 35, 5) => Some(log_dirs_again(vector)),
            (false, 42, 3) => Some(delete_groups_again(vector)),
            (true, 78 | 79, 2) => Some(share_request_again(vector)),
            (false, 79, 2) => Some(share_acknowledge_again(vector)),
            (true, 80, 1) => Some(add_voter_again(vector)),
            (_, 90, _) => again::<
                share_offsets::DescribeShareGroupOffsetsRequest,
                share_offsets::DescribeShareGroupOffsetsResponse,
            >(vector),
            (_, 94, _) => Some(unregister_controller_again(vector)),
            _ => round_trip(vector),
        };
        let kind = if vector.request { "request" } else { "response" };
        assert_eq!(
            again.as_deref(),
            Some(&vector.body[..]),
            "{kind} of key {} version {}",
            vector.key,
            vector.version
        );
    }
    let rows = api_table::TABLE.iter().chain(api_table::CONTROLLER_TABLE);
    for row in rows.filter(|row| row.key > 1) {
        for version in row.crate_min..=row.max {
            assert!(seen.contains(&(row.key, version)), "{} v{version} has no vector", row.name);
        }
    }
}

#[test]
fn answers_of_other_nodes_pass_the_guard_whole_and_no_part_of_them_does() {
    let mut seen = std::collections::BTreeSet::new();
    for vector in vectors().iter().filter(|vector| !vector.request && is_served(vector)) {
        let (key, version, body) = (vector.key, vector.version, &vector.body);
        if !crate::schema::answers().contains_key(&key) {
            continue;
        }
        seen.insert(key);
        assert_eq!(guard::check_answer(key, version, body), Ok(()), "key {key} version {version}");
        for end in 0..body.len() {
            assert!(
                guard::check_answer(key, version, &body[..end]).is_err(),
                "{key} {version} {end}"
            );
        }
    }
    assert_eq!(seen.len(), crate::schema::answers().len());
}

#[test]
fn a_count_within_a_tagged_field_is_bounded() {
    // BrokerHeartbeat v1 whose OfflineLogDirs claim as many as four bytes can.
    let mut body = BytesMut::from(&[0; 4 + 8 + 8 + 2][..]);
    body.extend_from_slice(&[1, 0, 5, 0xff, 0xff, 0xff, 0xff, 0x0f]);
    assert!(guard::check(63, 1, &body).is_err());
}

#[test]
fn removed_versions_are_rewritten_as_by_kafkas_classes() {
    let mut seen = std::collections::BTreeSet::new();
    for vector in crate::testdata::old_vectors() {
        let crate::testdata::OldVector { kind, key, version, old, kept } = vector;
        let Some(row) = api_table::lookup(key)
            .filter(|row| kind != "messages" && key > 1 && version < row.crate_min)
        else {
            continue;
        };
        seen.insert((kind, key, version));
        let what = format!("{kind} of {} version {version}", row.name);
        if kind == "request" {
            assert_eq!(guard::check(key, version, &old), Ok(()), "{what}");
            let newer = older::request(key, version, row.crate_min, &old);
            assert_eq!(newer, Some(kept), "{what}");
        } else if key != 2 {
            assert_eq!(older::answer(key, row.crate_min, version, kept), Some(old), "{what}");
        }
    }
    for row in api_table::TABLE.iter().filter(|row| row.key > 1) {
        for version in row.min..row.crate_min {
            for kind in ["request", "response"] {
                assert!(seen.contains(&(kind, row.key, version)), "{} v{version}", row.name);
            }
        }
    }
}

#[test]
fn list_offsets_version_0_gives_several_offsets() {
    use bytes::Buf;
    for vector in crate::testdata::old_vectors().iter().filter(|vector| vector.key == 2) {
        let mut body = vector.old.clone();
        if vector.kind == "request" {
            let request: m::ListOffsetsRequest =
                decode_request(2, 0, vector.old.clone()).expect("decodes");
            let partitions = request.topics.iter().flat_map(|topic| &topic.partitions).count();
            let wanted = offsets_wanted(&vector.old);
            assert_eq!(wanted.len(), partitions);
            // The last field of the last partition.
            let end = vector.old.len();
            let last = request.topics.last().is_some_and(|topic| !topic.partitions.is_empty());
            let last = last.then(|| vector.old.slice(end - 4..).get_i32());
            assert!(last.is_none() || wanted.last() == last.as_ref());
        } else if vector.kind == "response" {
            let mut answer = OffsetsBeforeResponse::default();
            for _ in 0..body.get_i32() {
                let size = usize::try_from(body.get_i16()).expect("a name");
                let name = kafka_protocol::protocol::StrBytes::from_utf8(body.split_to(size));
                let partitions = (0..body.get_i32()).map(|_| OffsetsBefore {
                    partition: body.get_i32(),
                    error_code: body.get_i16(),
                    offsets: (0..body.get_i32()).map(|_| body.get_i64()).collect(),
                });
                let partitions = partitions.collect();
                answer.topics.push((m::TopicName(name.expect("UTF-8")), partitions));
            }
            let mut out = BytesMut::new();
            encode_response(2, 0, 7, &answer, &mut out).expect("encodes");
            assert_eq!(out[8..], vector.old[..]);
        }
    }
}

#[test]
fn the_hot_messages_are_read_from_kafkas_bytes() {
    use crate::hot::{fetch_request::FetchRequest, produce::ProduceRequestView};
    for vector in vectors().iter().filter(|vector| vector.request && is_served(vector)) {
        let body = vector.body.clone();
        match vector.key {
            0 => drop(ProduceRequestView::parse(vector.version, body).expect("Produce")),
            1 => drop(FetchRequest::parse(vector.version, body).expect("Fetch")),
            _ => {}
        }
    }
}

#[test]
fn four_bytes_do_not_take_the_process_down() {
    let hostile = Bytes::from_static(&[0x7f, 0xff, 0xff, 0xff]);
    let read = decode_request::<m::MetadataRequest>(3, 0, hostile);
    assert!(matches!(read, Err(CodecError::Guard(GuardError { field: "Topics", .. }))));
    let compact = Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0x0f]);
    assert!(decode_request::<m::MetadataRequest>(3, 9, compact).is_err());
    let millions = Bytes::from_static(&[0x01, 0, 0, 0]);
    assert!(decode_request::<m::MetadataRequest>(3, 0, millions).is_err());
}

#[test]
fn a_truthful_body_of_too_many_tiny_elements_is_refused() {
    let body = |count: u32| {
        let mut body = BytesMut::new();
        body.put_u32(count);
        body.extend_from_slice(&vec![0; 2 * count as usize]);
        body.freeze()
    };
    let few = decode_request::<m::MetadataRequest>(3, 0, body(500_000)).expect("allowed");
    assert_eq!(few.topics.map(|topics| topics.len()), Some(500_000));
    assert!(decode_request::<m::MetadataRequest>(3, 0, body(500_001)).is_err());
}

#[test]
fn what_follows_the_message_is_let_pass() {
    let mut body = BytesMut::new();
    m::ListGroupsRequest::default().encode(&mut body, 0).expect("encodes");
    body.put_u8(0);
    assert!(decode_request::<m::ListGroupsRequest>(16, 0, body.freeze()).is_ok());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]
    #[test]
    fn changed_or_cut_bodies_never_panic(seed in any::<u64>()) {
        for (index, vector) in vectors().into_iter().enumerate() {
            if !vector.request || vector.body.is_empty() || vector.key < 2 || !is_served(&vector) || vector.key == 94 {
                continue;
            }
            let mix = seed.wrapping_add(index as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let at = usize::try_from(mix % vector.body.len() as u64).expect("small");
            let mut body = BytesMut::from(&vector.body[..]);
            body[at] = mix.to_be_bytes()[1];
            let changed = Vector { body: body.freeze(), ..vector };
            let _ = round_trip(&changed);
            let cut = Vector { body: changed.body.slice(..at), ..changed };
            let _ = round_trip(&cut);
        }
    }
}

#[test]
fn a_heartbeat_names_cordoned_directories() {
    let id = crate::ids::Uuid::from_u128(77);
    let named = |field: &[u8]| {
        let tags = [(1, Bytes::copy_from_slice(field))].into();
        let request = m::BrokerHeartbeatRequest::default().with_unknown_tagged_fields(tags);
        cordoned_log_dirs(&request)
    };
    assert_eq!(named(&[&[2], &id.as_bytes()[..]].concat()), Some(vec![id]));
    assert_eq!(named(&[1]), Some(vec![]));
    for refused in [&[][..], &[0], &[2], &[1, 0], &[0xff; 5]] {
        assert_eq!(named(refused), None, "{refused:?}");
    }
    let mut request = m::BrokerHeartbeatRequest::default();
    assert_eq!(cordoned_log_dirs(&request), None);
    set_cordoned_log_dirs(&mut request, &[id]);
    assert_eq!(cordoned_log_dirs(&request), Some(vec![id]));
}
