//! What a controller serves to the brokers of its cluster, and to administrators who come to it (`bootstrap.controllers`, KIP-919).

use bytes::{Bytes, BytesMut};
use controller::decide::reassignments;
use controller::peers::wire::{self, Speaker};
use controller::{Asked, ControllerHandle, ControllerRequest};
use kafka_protocol::messages as m;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::protocol::{Decodable, Encodable};
use kelda_client::client::text;
use kelda_config::BrokerConfig;
use protocol_compat::ErrorCode;
use protocol_compat::api_table::{self, ALSO_BY_CONTROLLERS, API_VERSIONS, CONTROLLER_TABLE};
use protocol_compat::codec::{self, CodecError, UnregisterControllerRequest};
use protocol_compat::frame::{RequestHeader, read_header};

use crate::api::{api_versions, configs};
use crate::kraft::active::Forwarded;

const CONTROLLERS: i8 = 2;

/// Answers a request: the whole frame.
///
/// # Errors
/// An API or version that is not served here, or a body that cannot be read.
pub(crate) async fn answer(
    controller: &ControllerHandle,
    (speaker, config): (&Speaker, &BrokerConfig),
    header: &RequestHeader,
    body: Bytes,
) -> Result<Bytes, CodecError> {
    let key = header.api_key;
    let exchange = Exchange { controller, header };
    macro_rules! decided {
        ($($request:ty),*) => {
            match key {
                API_VERSIONS => exchange.versions(),
                32 => exchange.configs(config, body),
                46 => exchange.reassignments(body),
                58 => Box::pin(exchange.envelope((speaker, config), body)).await,
                60 => exchange.cluster(speaker, body),
                $(<$request as ControllerRequest>::KEY => exchange.decide::<$request>(body).await,)*
                _ => Err(CodecError::NotServed { key, version: header.api_version }),
            }
        };
    }
    decided!(
        m::CreateTopicsRequest,
        m::DeleteTopicsRequest,
        m::AlterConfigsRequest,
        m::CreatePartitionsRequest,
        m::ElectLeadersRequest,
        m::IncrementalAlterConfigsRequest,
        m::AlterPartitionReassignmentsRequest,
        m::AlterClientQuotasRequest,
        m::DescribeQuorumRequest,
        m::AlterPartitionRequest,
        m::UpdateFeaturesRequest,
        m::BrokerRegistrationRequest,
        m::BrokerHeartbeatRequest,
        m::UnregisterBrokerRequest,
        m::AllocateProducerIdsRequest,
        m::ControllerRegistrationRequest,
        m::AssignReplicasToDirsRequest,
        m::AddRaftVoterRequest,
        m::RemoveRaftVoterRequest,
        m::UpdateRaftVoterRequest,
        UnregisterControllerRequest
    )
}

struct Exchange<'a> {
    controller: &'a ControllerHandle,
    header: &'a RequestHeader,
}

impl Exchange<'_> {
    fn read<T: Decodable>(&self, body: Bytes) -> Result<T, CodecError> {
        codec::decode_request(self.header.api_key, self.header.api_version, body)
    }

    fn write<T: Encodable>(&self, response: &T) -> Result<Bytes, CodecError> {
        let RequestHeader { api_key, api_version, correlation_id, .. } = *self.header;
        let mut out = BytesMut::new();
        codec::encode_response(api_key, api_version, correlation_id, response, &mut out)?;
        Ok(out.freeze())
    }

    async fn decide<Q: Forwarded>(&self, body: Bytes) -> Result<Bytes, CodecError> {
        let request: Q = self.read(body)?;
        let refused = request.not_controller();
        let asked = Asked { version: Some(self.header.api_version), ..Asked::default() };
        let decided = self.controller.decide(request, asked).await;
        self.write(&decided.unwrap_or(refused))
    }

    fn versions(&self) -> Result<Bytes, CodecError> {
        let own = api_table::lookup(API_VERSIONS).map_or(0, |row| row.max);
        let version = self.header.api_version;
        if !(0..=own).contains(&version) {
            // In the oldest version, which everybody reads and then asks again.
            let answer = m::ApiVersionsResponse::default()
                .with_error_code(ErrorCode::UnsupportedVersion as i16)
                .with_api_keys(served().filter(|row| row.api_key == API_VERSIONS).collect());
            let header = RequestHeader { api_version: 0, ..self.header.clone() };
            return Exchange { header: &header, ..*self }.write(&answer);
        }
        let image = self.controller.image();
        self.write(&api_versions::describe(&image, version, served().collect()))
    }

    fn configs(&self, config: &BrokerConfig, body: Bytes) -> Result<Bytes, CodecError> {
        let request = self.read(body)?;
        let image = self.controller.image();
        self.write(&configs::describe(config, &image, self.header.api_version, &request))
    }

    fn reassignments(&self, body: Bytes) -> Result<Bytes, CodecError> {
        let request = self.read(body)?;
        self.write(&reassignments::list(self.controller.image().topics(), &request))
    }

    /// The controllers, for administrators.
    fn cluster(&self, speaker: &Speaker, body: Bytes) -> Result<Bytes, CodecError> {
        let request: m::DescribeClusterRequest = self.read(body)?;
        let answer = m::DescribeClusterResponse::default().with_controller_id(m::BrokerId(-1));
        if request.endpoint_type != CONTROLLERS {
            let message = "The request was sent to an endpoint of type CONTROLLER, but we wanted an endpoint of type BROKER";
            return self.write(
                &answer
                    .with_error_code(ErrorCode::MismatchedEndpointType as i16)
                    .with_error_message(Some(text(message)))
                    .with_endpoint_type(if self.header.api_version > 0 { CONTROLLERS } else { 1 }),
            );
        }
        let image = self.controller.image();
        let controllers = image.cluster().controllers().filter_map(|controller| {
            let endpoint = controller.endpoints.first()?;
            let node =
                DescribeClusterBroker::default().with_broker_id(m::BrokerId(controller.id.0));
            Some(node.with_host(text(&endpoint.host)).with_port(i32::from(endpoint.port)))
        });
        let leader = self.controller.leadership().borrow().leader;
        self.write(
            &answer
                .with_endpoint_type(CONTROLLERS)
                .with_cluster_id(text(&speaker.cluster_id))
                .with_controller_id(m::BrokerId(leader.map_or(-1, |id| id.0)))
                .with_brokers(controllers.collect()),
        )
    }

    /// A client's request that its broker hands on.
    async fn envelope(
        &self,
        (speaker, config): (&Speaker, &BrokerConfig),
        body: Bytes,
    ) -> Result<Bytes, CodecError> {
        let envelope: m::EnvelopeRequest = self.read(body)?;
        let refuse = |code: ErrorCode| {
            self.write(&m::EnvelopeResponse::default().with_error_code(code.code()))
        };
        let Ok((header, inner)) = read_header(envelope.request_data) else {
            return refuse(ErrorCode::InvalidRequest);
        };
        if !ALSO_BY_CONTROLLERS.contains(&header.api_key) {
            return refuse(ErrorCode::InvalidRequest);
        }
        if !leads(self.controller, speaker) {
            return refuse(ErrorCode::NotController);
        }
        match answer(self.controller, (speaker, config), &header, inner).await {
            Ok(frame) => {
                // Without its size.
                let data = Some(frame.slice(4..));
                self.write(&m::EnvelopeResponse::default().with_response_data(data))
            }
            Err(error) => {
                tracing::debug!(%error, "an envelope cannot be opened");
                refuse(ErrorCode::UnsupportedVersion)
            }
        }
    }
}

fn leads(controller: &ControllerHandle, speaker: &Speaker) -> bool {
    controller.leadership().borrow().leader == Some(speaker.id)
}

/// All that this listener serves.
fn served() -> impl Iterator<Item = ApiVersion> {
    let also = ALSO_BY_CONTROLLERS.iter().filter_map(|key| api_table::lookup(*key));
    let rows = CONTROLLER_TABLE.iter().chain(also).map(|row| (row.key, row.min, row.max));
    wire::VERSIONS.into_iter().chain(rows).map(|(key, min, max)| {
        ApiVersion::default().with_api_key(key).with_min_version(min).with_max_version(max)
    })
}

#[cfg(test)]
mod tests {
    use controller::NotController;

    use super::*;
    use crate::kraft::active::is_refused;

    #[test]
    fn each_api_is_offered_once() {
        let mut keys: Vec<_> = served().map(|row| row.api_key).collect();
        let count = keys.len();
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), count);
    }

    #[test]
    fn a_refusal_is_known_by_its_code() {
        let request = m::UnregisterBrokerRequest::default();
        assert!(is_refused(&request.not_controller()));
        assert!(!is_refused(&m::UnregisterBrokerResponse::default()));
    }
}
