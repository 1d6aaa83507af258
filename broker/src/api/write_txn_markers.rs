//! WriteTxnMarkers (27), v1 and v2: from the coordinators of other brokers, and from administrators who end what hangs (KIP-664).

use std::rc::Rc;
use std::sync::Arc;

use kelda_coordinator::marker::Marker;
use protocol_compat::codec::txn_markers::{
    TaggedMarkersRequest, TaggedMarkersResponse, WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult, WritableTxnMarkerTopicResult, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
};
use protocol_compat::ids::{PartitionIndex, ProducerEpoch, ProducerId};

use crate::coordination::cuts::{self, Serial};
use crate::coordination::transactions::markers;
use crate::core::Core;

/// Answers a request.
pub async fn handle(core: &Rc<Core>, request: WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
    write(core, request, Serial::default()).await
}

/// As [`handle`], with the fields that Kelda's brokers add for the cuts of the backup.
pub(super) async fn handle_tagged(
    core: &Rc<Core>,
    TaggedMarkersRequest { markers, transaction, cut, .. }: TaggedMarkersRequest,
) -> TaggedMarkersResponse {
    let mut response = TaggedMarkersResponse::default();
    response.markers = write(core, WriteTxnMarkersRequest { markers }, transaction).await.markers;
    if !cut.is_empty() {
        response.cut = Box::pin(cuts::handle(core, &cut)).await;
    }
    response
}

async fn write(
    core: &Rc<Core>,
    request: WriteTxnMarkersRequest,
    serial: Serial,
) -> WriteTxnMarkersResponse {
    let asked = request.markers.iter().flat_map(|asked| {
        let marker = Marker {
            producer_id: ProducerId(asked.producer_id),
            producer_epoch: ProducerEpoch(asked.producer_epoch),
            coordinator_epoch: asked.coordinator_epoch,
            commit: asked.transaction_result,
            transaction_version: i16::from(asked.transaction_version),
        };
        asked.topics.iter().flat_map(move |topic| {
            let name: Arc<str> = (&*topic.name).into();
            let indexes = topic.partition_indexes.iter();
            indexes.map(move |index| (Arc::clone(&name), PartitionIndex(*index), marker))
        })
    });
    let mut codes = markers::write_numbered(core, asked, serial).await.into_iter();
    let markers = request.markers.into_iter().map(|asked| {
        let topics = asked.topics.into_iter().map(|topic| {
            let indexes = topic.partition_indexes.into_iter();
            let partitions = indexes.zip(&mut codes).map(|(partition_index, code)| {
                WritableTxnMarkerPartitionResult { partition_index, error_code: code.code() }
            });
            WritableTxnMarkerTopicResult { name: topic.name, partitions: partitions.collect() }
        });
        WritableTxnMarkerResult { producer_id: asked.producer_id, topics: topics.collect() }
    });
    WriteTxnMarkersResponse { markers: markers.collect() }
}
