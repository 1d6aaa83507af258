//! ApiVersions v0 to v5. KIP-35, KIP-511 (client software), KIP-584 (features), KIP-1242 (the node that is meant).

use bytes::{Bytes, BytesMut};
use controller::MetadataImage;
use controller::image::configs::ConfigResourceKind;
use kafka_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::api_table::{self, API_VERSIONS, ApiRow, ListenerKind};
use protocol_compat::codec::{self, CodecError, ExpectedNode};
use protocol_compat::frame::{self, RequestHeader};

use crate::cluster::clocks;
use crate::core::Core;
use crate::net::Connection;

/// GetTelemetrySubscriptions and PushTelemetry.
const TELEMETRY: [i16; 2] = [71, 72];

/// The whole answer of each version, made when it is first asked for. Every client begins by asking, some ask all the time.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// Metadata that they tell of.
    offset: i64,
    by_version: Vec<Option<Bytes>>,
}

impl Answers {
    fn get(
        &mut self,
        offset: i64,
        version: i16,
        make: impl FnOnce() -> Result<BytesMut, CodecError>,
    ) -> Result<&Bytes, CodecError> {
        if self.offset != offset {
            self.offset = offset;
            self.by_version.clear();
        }
        let at = usize::try_from(version).unwrap_or(0);
        if self.by_version.len() <= at {
            self.by_version.resize(at + 1, None);
        }
        let slot = &mut self.by_version[at];
        if slot.is_none() {
            *slot = Some(make()?.freeze());
        }
        Ok(slot.as_ref().expect("filled above"))
    }
}

/// The answer as a frame, and its code.
///
/// # Errors
/// A body that cannot be read.
pub(crate) fn handle(
    core: &Core,
    connection: &Connection,
    header: &RequestHeader,
    body: Bytes,
) -> Result<(ErrorCode, Bytes), CodecError> {
    let version = header.api_version;
    let encode = |version, answer: &ApiVersionsResponse| {
        let mut out = BytesMut::new();
        codec::encode_response(API_VERSIONS, version, header.correlation_id, answer, &mut out)
            .map(|()| out)
    };
    let fail = |version, code: ErrorCode| {
        let answer = ApiVersionsResponse::default().with_error_code(code as i16);
        encode(version, &answer).map(|out| (code, out.freeze()))
    };
    let own = api_table::lookup(API_VERSIONS).map_or(0, |row| row.max);
    if !(0..=own).contains(&version) {
        return Ok((ErrorCode::UnsupportedVersion, unsupported_version(header)?));
    }
    let request: ApiVersionsRequest = codec::decode_request(API_VERSIONS, version, body.clone())?;
    if version >= 5
        && let Some(error) = meant_for_another(core, &body)
    {
        return fail(version, error);
    }
    if clocks::is_poll(&request) {
        let out = encode(version, &clocks::with_clock(ApiVersionsResponse::default()))?;
        return Ok((ErrorCode::None, out.freeze()));
    }
    if version >= 3 {
        let (name, release) = (&request.client_software_name, &request.client_software_version);
        if !is_software_name(name) || !is_software_name(release) {
            return fail(version, ErrorCode::InvalidRequest);
        }
        connection.set_software(core.programs.named(name, release));
    }
    let mut answers = core.api_versions.borrow_mut();
    let offset = core.image().offset().0;
    let kept = answers.get(offset, version, || encode(version, &answer(core, version)))?;
    let mut out = BytesMut::from(&kept[..]);
    frame::set_correlation_id(&mut out, header.correlation_id);
    Ok((ErrorCode::None, out.freeze()))
}

/// What is offered. Clients that are offered telemetry keep asking whether anybody wants it, and some tell their users so: it is there
/// once somebody does.
fn offered(image: &MetadataImage) -> Vec<ApiVersion> {
    let mut resources = image.configs().iter().map(|(resource, _)| resource);
    let is_wanted = resources.any(|resource| resource.kind == ConfigResourceKind::ClientMetrics);
    advertised(ListenerKind::Broker)
        .filter(|api| is_wanted || !TELEMETRY.contains(&api.api_key))
        .collect()
}

pub(super) fn advertised(listener: ListenerKind) -> impl Iterator<Item = ApiVersion> {
    api_table::APIS
        .iter()
        .filter(move |spec| spec.route.includes(listener))
        .map(|spec| range(&spec.wire))
}

/// The response to an unsupported version. It uses version 0, which every client can read.
pub(super) fn unsupported_version(header: &RequestHeader) -> Result<Bytes, CodecError> {
    let response = ApiVersionsResponse::default()
        .with_error_code(ErrorCode::UnsupportedVersion.code())
        .with_api_keys(api_table::lookup(API_VERSIONS).into_iter().map(range).collect());
    let mut out = BytesMut::new();
    codec::encode_response(API_VERSIONS, 0, header.correlation_id, &response, &mut out)?;
    Ok(out.freeze())
}

fn range(row: &ApiRow) -> ApiVersion {
    ApiVersion::default().with_api_key(row.key).with_min_version(row.min).with_max_version(row.max)
}

fn answer(core: &Core, version: i16) -> ApiVersionsResponse {
    let image = core.image();
    describe(&image, version, offered(&image))
}

/// An answer with these APIs, and the features of the cluster.
#[must_use]
pub(crate) fn describe(
    image: &MetadataImage,
    version: i16,
    keys: Vec<ApiVersion>,
) -> ApiVersionsResponse {
    let answer = ApiVersionsResponse::default().with_api_keys(keys);
    if version < 3 {
        return answer;
    }
    // Before v4 clients take a least level of 0 for a mistake (KAFKA-17011).
    let supported = controller::SUPPORTED_FEATURES
        .iter()
        .filter(|(_, min, _)| version >= 4 || *min > 0)
        .map(|&(name, min, max)| {
            SupportedFeatureKey::default()
                .with_name(text(name))
                .with_min_version(min)
                .with_max_version(max)
        });
    let finalized = image.features().iter().map(|(name, level)| {
        FinalizedFeatureKey::default()
            .with_name(text(name))
            .with_max_version_level(level)
            .with_min_version_level(level)
    });
    answer
        .with_supported_features(supported.collect())
        .with_finalized_features_epoch(image.offset().0)
        .with_finalized_features(finalized.collect())
}

/// Why a client that names the node it means is wrong here: it names half of it, or has come to another.
fn meant_for_another(core: &Core, body: &Bytes) -> Option<ErrorCode> {
    let ExpectedNode { cluster_id, node_id } = ExpectedNode::read(body)?;
    match cluster_id {
        None if node_id == -1 => None,
        Some(id) if node_id != -1 => {
            let here =
                id == core.shared.cluster_id.as_bytes() && node_id == core.shared.node_id().0;
            (!here).then_some(ErrorCode::RebootstrapRequired)
        }
        _ => Some(ErrorCode::InvalidRequest),
    }
}

/// Kafka's rule for the names and versions by which clients call themselves.
fn is_software_name(name: &str) -> bool {
    let ends = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
    ends(name.bytes().next())
        && ends(name.bytes().last())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use controller::image::replay::Replay;
    use controller::records::MetadataRecord;
    use controller::records::metadata::ConfigRecord;
    use protocol_compat::ids::Offset;

    use super::*;

    #[test]
    fn telemetry_is_offered_once_somebody_wants_it() {
        let mut replay = Replay::default();
        let (nobody, _) = replay.finish().expect("whole");
        let wanted = ConfigRecord {
            resource_type: ConfigResourceKind::ClientMetrics as i8,
            resource_name: "all".into(),
            name: "metrics".into(),
            value: Some("*".into()),
        };
        replay.apply(Offset(0), &MetadataRecord::Config(wanted)).expect("fits");
        let (somebody, _) = replay.finish().expect("whole");
        let count = api_table::TABLE.len();
        assert_eq!((offered(&nobody).len(), offered(&somebody).len()), (count - 2, count));
    }

    #[test]
    fn software_names_follow_kafkas_rule() {
        assert!(is_software_name("apache-kafka-java") && is_software_name("4.4.0"));
        for bad in ["", "-a", "a-", "a b"] {
            assert!(!is_software_name(bad), "{bad}");
        }
    }

    #[test]
    fn an_answer_is_kept_until_the_metadata_moves() {
        let mut answers = Answers::default();
        let make = |byte: u8| move || Ok(BytesMut::from(&[byte][..]));
        let mut get =
            |offset, version, byte| answers.get(offset, version, make(byte)).expect("made")[0];
        assert_eq!(get(7, 4, 1), 1);
        assert_eq!((get(7, 4, 2), get(7, 0, 3), get(7, 0, 4)), (1, 3, 3));
        assert_eq!((get(8, 0, 5), get(8, 4, 6), get(8, 4, 7)), (5, 6, 6));
    }
}
