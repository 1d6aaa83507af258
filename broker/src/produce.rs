//! Validates produced records and appends them to a partition of this core.

use std::borrow::Cow;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kelda_coordinator::marker::Transactional;
use protocol_compat::ErrorCode;
use protocol_compat::api_table::Api;
use protocol_compat::batch::BatchError;
use protocol_compat::batch::message_set::is_message_set;
use protocol_compat::batch::produce::{CheckedBatch, ProduceRules, check_framing};
use protocol_compat::ids::PartitionIndex;
use storage::log::Appended;

use crate::coordination::transactions::{Entry, verification};
use crate::core::Core;
use crate::net::error_table::translate;
use crate::net::pending_produce::ProduceError;
use crate::partition::origin::AppendOrigin::Client;
use crate::partition::origin::{admit, append_admitted};
use crate::partition::outcome::{
    AppendTarget, expect_retry, place_error, refuse, reject, reject_records,
};
use crate::partition::{self, Incoming, Partition, Place, Topic};
use crate::replica::Acks;
use crate::replication::alter_partition;
use crate::replication::handover::Kept;

/// What this broker writes itself is of this version.
const NEWEST: i16 = 13;

/// The first version whose producers leave it to the broker to add partitions to their transactions (KIP-890).
const ADDS_PARTITIONS_SINCE: i16 = 12;

/// Appends records that this broker has made to a topic of clients, as of a producer with acks=all.
pub(crate) fn append_own(
    core: Rc<Core>,
    partition: Rc<Partition>,
    records: Bytes,
) -> Pin<Box<dyn Future<Output = Result<Appended, ErrorCode>>>> {
    let (target, outcome) = AppendTarget::own();
    let rules = rules(&core, &partition.topic, NEWEST);
    let sent = Sent { records, transactional_id: None, is_brought: false, acks: Acks::All };
    append_part(&core, &partition, sent, &rules, target);
    drop(partition);
    Box::pin(outcome)
}

pub(crate) fn rules(core: &Core, topic: &Topic, version: i16) -> ProduceRules {
    let config = topic.config();
    // A timestamp may fit this node's own clock instead, as in Kafka: after a step of all clocks,
    // the agreed time follows only with the next poll.
    let ahead_ms = core.clock_error_ms.get();
    ProduceRules {
        api_version: version,
        max_message_bytes: config.max_message_bytes,
        timestamp_type: config.log.timestamp_type,
        timestamp_before_max_ms: match config.timestamp_before_max_ms {
            i64::MAX => i64::MAX,
            max_ms => {
                max_ms.saturating_add(core.known_clock_doubt_ms().max(ahead_ms.saturating_neg()))
            }
        },
        timestamp_after_max_ms: config.timestamp_after_max_ms.saturating_add(ahead_ms.max(0)),
        compacted: config.log.cleanup_policy.compact,
        target_compression: config.compression,
        max_decompressed_bytes: core.config().socket_request_max_bytes,
        now: core.wall_clock(),
    }
}

/// Records for a partition of this core, and what their request says of them.
pub(crate) struct Sent<'a> {
    pub(crate) records: Bytes,
    pub(crate) transactional_id: Option<&'a Arc<str>>,
    /// By a broker that stops.
    pub(crate) is_brought: bool,
    pub(crate) acks: Acks,
}

pub(crate) fn append_at(
    core: &Rc<Core>,
    (topic, index, place): (&Rc<Topic>, PartitionIndex, Place),
    sent: Sent<'_>,
    rules: &ProduceRules,
    target: AppendTarget,
) {
    let Sent { transactional_id, is_brought, .. } = sent;
    if transactional_id.is_none() && core.handover.takes(topic.id, index, rules.api_version) {
        if is_brought {
            // This one stops, too: they would be brought back.
            let code = ErrorCode::NotLeaderOrFollower;
            core.shared.refused.note(topic.id, index, &sent.records, code, core.now());
            return target.finish(core, Err(code.into()));
        }
        let Sent { records, acks, .. } = sent;
        let kept = Kept { records, acks, version: rules.api_version, target };
        core.handover.keep(core, topic, index, kept);
    } else if let Place::Online(partition) = &place {
        append_part(core, partition, sent, rules, target);
    } else {
        core.shared.refused.note(topic.id, index, &sent.records, place_error(&place), core.now());
        target.finish(core, Err(place_error(&place).into()));
    }
}

fn append_part(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    Sent { mut records, transactional_id, is_brought, acks }: Sent<'_>,
    rules: &ProduceRules,
    target: AppendTarget,
) {
    let topic = &partition.topic;
    if let Some(error) = partition::mirrored::refusal(core, partition, false) {
        expect_retry(core, partition, &records, error.code);
        return reject(core, partition, target, error);
    }
    if let Err(code) = admit(core, partition, Client, acks) {
        expect_retry(core, partition, &records, code);
        return reject(core, partition, target, code.into());
    }
    if alter_partition::is_doubtful(core, partition)
        && (acks == Acks::All || core.shared.may_be_replaced())
    {
        // It could not be committed now, and would be here a second time once the producer has tried again.
        expect_retry(core, partition, &records, ErrorCode::NotLeaderOrFollower);
        refuse(core, topic, target, ErrorCode::NotLeaderOrFollower.into());
        return;
    }
    let version = rules.api_version;
    if is_message_set(&records, version) {
        return append_admitted(
            core,
            partition,
            (Client, Incoming::Messages { records, rules: *rules }),
            acks,
            target,
        );
    }
    if Client.checks(topic.rules).may_be_conditional {
        records = match partition::conditional::admit(core, partition, records) {
            Ok(records) => records,
            Err(code) => return target.finish(core, Err(code.into())),
        };
    }
    match topic.schema_ids.check(core, records.clone(), rules) {
        Ok(batch) if !batch.header.attributes.is_transactional() => {
            append_admitted(core, partition, (Client, Incoming::Batch(batch)), acks, target);
        }
        checked => {
            let sent = Sent { records, transactional_id, is_brought, acks };
            verify_transaction(core, partition, sent, checked, version, target);
        }
    }
}

/// Appends or rejects a batch once its transaction, if it has one, includes the partition.
#[inline(never)]
fn verify_transaction(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    Sent { records, transactional_id, acks, .. }: Sent<'_>,
    checked: Result<CheckedBatch, BatchError>,
    version: i16,
    target: AppendTarget,
) {
    let (topic, size) = (&partition.topic, records.len());
    let header = match &checked {
        Ok(batch) => batch.header,
        Err(_) => match check_framing(&records, version) {
            Ok((header, _)) => header,
            Err(error) => return refuse(core, topic, target, error.into()),
        },
    };
    // As in Kafka, an invalid batch also adds its partition to the transaction.
    let append = move |core: &Rc<Core>, partition: &Rc<Partition>, target| match checked {
        Ok(batch) => {
            append_admitted(core, partition, (Client, Incoming::Batch(batch)), acks, target)
        }
        Err(error) => reject_records(core, partition, target, size, error),
    };
    if !header.attributes.is_transactional() {
        return append(core, partition, target);
    }
    let Some(id) = transactional_id else {
        refuse(core, topic, target, ErrorCode::TransactionalIdAuthorizationFailed.into());
        return;
    };
    let who = Transactional {
        id: Arc::clone(id),
        producer_id: header.producer_id,
        epoch: header.producer_epoch,
    };
    let entry = if version >= ADDS_PARTITIONS_SINCE { Entry::Add } else { Entry::Verify };
    if !partition.replica.borrow().log().knows_producer(who.producer_id) {
        // Under transaction version 2, each transaction starts at sequence 0.
        let sequence = if entry == Entry::Add { 0 } else { header.base_sequence };
        let leader_epoch = partition.replica.borrow().leader_epoch();
        partition.first_sequences.borrow_mut().note(
            leader_epoch,
            who.producer_id,
            who.epoch,
            sequence,
        );
    }
    let entered = Rc::clone(partition);
    verification::enter(core, partition, &who, entry, move |core, admitted| match admitted {
        Ok(_) => append(core, &entered, target),
        Err(code) => {
            let (error, topic) = (not_admitted(version, code), &entered.topic);
            core.shared.refused.note_header(
                topic.id,
                entered.index,
                &header,
                error.code,
                core.now(),
            );
            refuse(core, topic, target, error);
        }
    });
}

/// The error for one partition of a request with invalid `acks`, in the order of Kafka's checks.
pub(crate) fn invalid_acks(
    topic: &Topic,
    index: PartitionIndex,
    records: &[u8],
    version: i16,
) -> ProduceError {
    match (topic.place(index), check_framing(records, version)) {
        (Place::Absent, _) => ErrorCode::UnknownTopicOrPartition.into(),
        (_, Err(error)) if !is_message_set(records, version) => error.into(),
        _ => ErrorCode::InvalidRequiredAcks.into(),
    }
}

/// The error for records whose partition the coordinator has not admitted to their transaction.
fn not_admitted(version: i16, cause: ErrorCode) -> ProduceError {
    // The batches in flight behind this one get the same code, so it is needed before the response.
    let code = translate(Api::Produce, version, cause);
    let message = match code {
        _ if code == cause => None,
        ErrorCode::InvalidTxnState => Some("Partition was not added to the transaction".into()),
        ErrorCode::NotEnoughReplicas => Some(Cow::Owned(format!(
            "Unable to verify the partition has been added to the transaction. Underlying error: {cause}"
        ))),
        _ => None,
    };
    ProduceError { message, ..code.into() }
}
