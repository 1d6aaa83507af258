//! WriteTxnMarkers (27), v1 and v2: from the coordinators of other brokers, and from administrators who end what hangs (KIP-664).

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use kelda_coordinator::marker::Marker;
use protocol_compat::ErrorCode;
use protocol_compat::codec::txn_markers::{
    TaggedMarkersRequest, TaggedMarkersResponse, WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult, WritableTxnMarkerTopicResult, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
};
use protocol_compat::ids::{PartitionIndex, ProducerEpoch, ProducerId};

use crate::coordination::cuts::{self, Serial};
use crate::coordination::transactions::markers;
use crate::core::Core;
use crate::net::link;

/// Handles a request, with the fields that Kelda's brokers add for the cuts of the backup.
pub(super) async fn handle(
    core: &Rc<Core>,
    client_id: Option<&str>,
    TaggedMarkersRequest { markers, transaction, cut, .. }: TaggedMarkersRequest,
) -> TaggedMarkersResponse {
    let mut response = TaggedMarkersResponse::default();
    let (request, is_coordinator) =
        (WriteTxnMarkersRequest { markers }, client_id == Some(link::CLIENT_ID));
    response.markers = write(core, request, transaction, is_coordinator).await.markers;
    if !cut.is_empty() {
        response.cut = Box::pin(cuts::handle(core, &cut)).await;
    }
    response
}

/// A mirror's copy takes markers only from its source. A coordinator is told that its marker is
/// written, so that it can complete its transaction. An administrator gets POLICY_VIOLATION.
async fn write(
    core: &Rc<Core>,
    request: WriteTxnMarkersRequest,
    serial: Serial,
    is_coordinator: bool,
) -> WriteTxnMarkersResponse {
    let is_copy = |name: &&str| {
        let mirrored = core.partitions.topic_by_name(name).and_then(|it| it.mirrored());
        mirrored.is_some_and(|it| it.phase.is_copying())
    };
    let names = request.markers.iter().flat_map(|it| &it.topics).map(|it| &*it.name);
    let refused =
        &BTreeSet::from_iter(names.filter(|it| !is_coordinator && is_copy(it)).map(str::to_owned));
    let asked = request.markers.iter().flat_map(|asked| {
        let marker = Marker {
            producer_id: ProducerId(asked.producer_id),
            producer_epoch: ProducerEpoch(asked.producer_epoch),
            coordinator_epoch: asked.coordinator_epoch,
            commit: asked.transaction_result,
            transaction_version: i16::from(asked.transaction_version),
        };
        asked.topics.iter().filter(|it| !refused.contains(&*it.name)).flat_map(move |topic| {
            let name: Arc<str> = (&*topic.name).into();
            let indexes = topic.partition_indexes.iter();
            indexes.map(move |index| (Arc::clone(&name), PartitionIndex(*index), marker))
        })
    });
    let mut codes = markers::write_each(core, asked, serial).await.into_iter();
    let markers = request.markers.into_iter().map(|asked| {
        let topics = asked.topics.into_iter().map(|topic| {
            let refusal = refused.contains(&*topic.name).then_some(ErrorCode::PolicyViolation);
            let partitions = topic.partition_indexes.into_iter().map_while(|partition_index| {
                let error_code = refusal.or_else(|| codes.next())?.code();
                Some(WritableTxnMarkerPartitionResult { partition_index, error_code })
            });
            WritableTxnMarkerTopicResult { name: topic.name, partitions: partitions.collect() }
        });
        WritableTxnMarkerResult { producer_id: asked.producer_id, topics: topics.collect() }
    });
    WriteTxnMarkersResponse { markers: markers.collect() }
}
