//! The partition count of a coordinator's topic cannot change.

use integration::harness::{Broker, Kind};
use integration::wire::Client;
use integration::wire::requests::topic_name;
use kafka_protocol::messages::CreatePartitionsRequest;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kelda_coordinator::topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_TOPIC};

/// Kafka accepts the request; see docs/compat.md.
#[test]
fn create_partitions_is_rejected_on_both_listeners() {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    let names = [OFFSETS_TOPIC, TRANSACTION_TOPIC, SHARE_STATE_TOPIC];
    broker.connect().metadata(12, &names, true);
    let topics = names.map(|name| {
        CreatePartitionsTopic::default()
            .with_name(topic_name(name))
            .with_count(7)
            .with_assignments(None)
    });
    let request =
        CreatePartitionsRequest::default().with_topics(topics.into()).with_timeout_ms(30_000);
    for address in [broker.address(), broker.controller()] {
        let mut client = Client::connect(&address).expect("connects");
        for validate_only in [true, false] {
            let response = client.call(3, &request.clone().with_validate_only(validate_only));
            assert_eq!(response.results.len(), 3);
            for result in response.results {
                assert_eq!(result.error_code, 17, "{result:?}");
                assert!(result.error_message.is_some_and(|it| it.contains("would be lost")));
            }
        }
    }
    let topics = broker.connect().metadata(12, &names, false).topics;
    assert_eq!(topics.iter().map(|it| it.partitions.len()).collect::<Vec<_>>(), [4; 3]);
}
