//! Kelda's own tagged fields of DescribeCluster are bounded before anything parses them.

use std::fs;
use std::time::Duration;

use integration::harness::{Broker, Kind, free_port_pair, wait_for};
use kafka_protocol::messages::DescribeClusterRequest;
use kelda_client::history::{SERIES_TAG, Series, TOPICS_MAX};
use protocol_compat::ErrorCode;

const AUTHORIZER: [(&str, &str); 1] =
    [("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")];

fn peak_bytes(broker: &Broker) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", broker.pid().expect("it runs")));
    let status = status.expect("a status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a peak");
    line.trim_end_matches("kB").trim().parse::<usize>().expect("a number") << 10
}

#[test]
fn an_oversized_field_is_refused_without_being_parsed() {
    // Parsed, each of these takes at least eight times its size.
    let series = format!(r#"{{"lag":["g",[{}""]]}}"#, r#""","#.repeat(4 << 20));
    let mirror = format!(r#"{{"x":[{}0],"op":"status"}}"#, "[0],".repeat(3 << 20));
    for settings in [&AUTHORIZER[..], &[]] {
        let broker = Broker::start_kind(Kind::Kelda, settings);
        let mut client = broker.connect();
        let mut call = |tag, value: &str| {
            let request = DescribeClusterRequest::default();
            client.call(1, &request.with_unknown_tagged_field(tag, value.to_owned().into()))
        };
        assert_eq!(call(9_999, &series).error_code, 0, "Kafka's rule for unknown fields");
        let before = peak_bytes(&broker);
        for tag in 10_000..=10_005 {
            let response = call(tag, if tag == SERIES_TAG { &series } else { &mirror });
            assert_eq!(response.error_code, ErrorCode::InvalidRequest.code(), "{tag}");
            assert!(response.error_message.is_some_and(|it| it.contains(&tag.to_string())));
        }
        let growth = peak_bytes(&broker).saturating_sub(before);
        assert!(growth < 6 * series.len(), "the peak grew by {growth} bytes");
    }
}

#[test]
fn the_largest_valid_query_is_served() {
    // Only a broker with a console keeps a history.
    let admin = format!("127.0.0.1:{}", free_port_pair());
    let broker = Broker::start_kind(Kind::Kelda, &[("kelda.admin.listener", &admin)]);
    let series = Series::Lag("\u{1}".repeat(32_767), vec!["t".repeat(249); TOPICS_MAX]);
    let is_served = || {
        let response = broker.connect().call(1, &series.request());
        assert_eq!(response.error_code, 0);
        response.unknown_tagged_fields.contains_key(&SERIES_TAG).then_some(())
    };
    assert!(wait_for(Duration::from_secs(60), is_served).is_some());
}
