//! Puts an extreme value into one numeric field of a response or of a batch.

use std::ops::Range;

use bytes::{Buf, Bytes, TryGetError};
use kafka_protocol::messages::{self as m, ApiKey};
use kafka_protocol::protocol::Decodable;
use kafka_protocol::protocol::buf::ByteBuf;
use protocol_compat::batch::{BatchIter, crc32c};

use crate::sim::os::proxy::Api;
use crate::sim::random;

/// The numeric fields of a batch's header, without its checksum.
const BATCH_FIELDS: [Range<usize>; 12] =
    [0..8, 8..12, 12..16, 16..17, 21..23, 23..27, 27..35, 35..43, 43..51, 51..53, 53..57, 57..61];
const CRC: Range<usize> = 17..21;

/// Notes where a decoder reads numbers, so that no field of any version is left out.
struct Probe {
    rest: Bytes,
    size: usize,
    numbers: Vec<Range<usize>>,
}

macro_rules! noted {
    ($($read:ident: $number:ty,)*) => {
        $(fn $read(&mut self) -> Result<$number, TryGetError> {
            let start = self.size - self.rest.len();
            self.numbers.push(start..start + size_of::<$number>());
            self.rest.$read()
        })*
    };
}

impl Buf for Probe {
    fn remaining(&self) -> usize {
        self.rest.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.rest
    }

    fn advance(&mut self, count: usize) {
        self.rest.advance(count);
    }

    noted! { try_get_i8: i8, try_get_i16: i16, try_get_i32: i32, try_get_i64: i64, }
}

impl ByteBuf for Probe {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        self.rest.slice(range)
    }

    fn get_bytes(&mut self, size: usize) -> Bytes {
        self.rest.split_to(size)
    }
}

fn numbers_of((key, version): Api, body: &Bytes) -> Vec<Range<usize>> {
    let mut probe = Probe { rest: body.clone(), size: body.len(), numbers: Vec::new() };
    macro_rules! decode {
        ($($key:ident: $response:ident,)*) => {
            match ApiKey::try_from(key).expect("a known API") {
                $(ApiKey::$key => drop(m::$response::decode(&mut probe, version)),)*
                other => panic!("a mirror sends {other:?}, which gets no extreme values"),
            }
        };
    }
    decode! {
        AddPartitionsToTxn: AddPartitionsToTxnResponse,
        AlterShareGroupOffsets: AlterShareGroupOffsetsResponse,
        ApiVersions: ApiVersionsResponse,
        DescribeAcls: DescribeAclsResponse,
        DescribeCluster: DescribeClusterResponse,
        DescribeConfigs: DescribeConfigsResponse,
        DescribeGroups: DescribeGroupsResponse,
        DescribeShareGroupOffsets: DescribeShareGroupOffsetsResponse,
        EndTxn: EndTxnResponse,
        Fetch: FetchResponse,
        FindCoordinator: FindCoordinatorResponse,
        IncrementalAlterConfigs: IncrementalAlterConfigsResponse,
        InitProducerId: InitProducerIdResponse,
        ListConfigResources: ListConfigResourcesResponse,
        ListGroups: ListGroupsResponse,
        ListOffsets: ListOffsetsResponse,
        Metadata: MetadataResponse,
        OffsetCommit: OffsetCommitResponse,
        OffsetFetch: OffsetFetchResponse,
        Produce: ProduceResponse,
    }
    probe.numbers
}

/// An extreme value of a signed number with this many bytes.
pub(super) fn value(bytes: usize) -> i64 {
    let max = i64::MAX >> (64 - 8 * bytes);
    random::pick(&[-max - 1, -2, max - 1, max])
}

fn spoil(field: &mut [u8]) {
    field.copy_from_slice(&value(field.len()).to_be_bytes()[8 - field.len()..]);
}

pub(super) fn in_response(api: Api, body: &Bytes) -> Bytes {
    let (field, mut body) = (random::pick(&numbers_of(api, body)), body.to_vec());
    spoil(&mut body[field.clone()]);
    tracing::info!(?api, ?field, value = ?body[field.clone()], "SIM extreme value");
    body.into()
}

/// Changes each batch of a partition's records, and gives it a valid checksum again.
pub(super) fn change_batches(records: &Bytes, change: impl Fn(&mut [u8])) -> Bytes {
    let mut changed = Vec::new();
    for batch in BatchIter::new(records).map_while(Result::ok) {
        let mut bytes = batch.bytes.to_vec();
        change(&mut bytes);
        let crc = crc32c(&bytes[CRC.end..]);
        bytes[CRC].copy_from_slice(&crc.to_be_bytes());
        changed.extend(bytes);
    }
    changed.into()
}

pub(super) fn in_batch(batch: &mut [u8]) {
    let field = random::pick(&BATCH_FIELDS);
    spoil(&mut batch[field.clone()]);
    tracing::info!(?field, value = ?batch[field.clone()], "SIM extreme batch");
}
