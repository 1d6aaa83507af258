//! Idempotent and transactional producers.

use integration::wire::batch::Batch;
use integration::wire::requests::topic_name;
use integration::wire::transactions::{Generation, Transactional, describe};
use kafka_protocol::ResponseError::{
    InvalidTransactionTimeout, PolicyViolation, TransactionalIdNotFound,
};
use kafka_protocol::messages::DescribeProducersRequest;
use kafka_protocol::messages::describe_producers_request::TopicRequest;

use super::rig::{Rig, equal, record, rejected, until};
use super::{Case, case};

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("producer.id.expiration.ms=1", |rig| {
            let batch = Batch::of(vec![record(1)]).from_producer(7, 0, 0);
            equal(rig.client().produce("t", 0, batch.bytes()).error_code, 0)?;
            let topic =
                TopicRequest::default().with_name(topic_name("t")).with_partition_indexes(vec![0]);
            let request = DescribeProducersRequest::default().with_topics(vec![topic]);
            until(|| rig.call(0, &request).topics[0].partitions[0].active_producers.is_empty())
        }),
        case(
            "transactional.id.expiration.ms=1
             transaction.remove.expired.transaction.cleanup.interval.ms=100",
            |rig| {
                let id = producer(rig).id;
                until(|| {
                    describe(&mut rig.client(), &[&id])[0].error_code
                        == TransactionalIdNotFound.code()
                })
            },
        ),
        case("transaction.max.timeout.ms=60000 kelda.transactional.ids.max=1", |rig| {
            let init = |it: Transactional| it.init(&mut rig.client(), 4, (-1, -1)).0;
            rejected(
                init(Transactional { timeout_ms: 60_001, ..producer(rig) }),
                InvalidTransactionTimeout,
            )?;
            rejected(init(Transactional { id: "second".into(), ..producer(rig) }), PolicyViolation)
        }),
        case("transaction.partition.verification.enable=false", |rig| {
            equal(producer(rig).produce(&mut rig.client(), 11, "t", 0, "not added").error_code, 0)
        }),
    ]
}

fn producer(rig: &Rig) -> Transactional {
    Transactional::named(&mut rig.client(), "p", Generation::First, 60_000)
}
