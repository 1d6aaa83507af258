//! Every dynamic number and flag of brokers and topics moves between its extremes under load.

use std::time::{Duration, Instant};

use integration::harness::Cluster;
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{fetch_request, produce_request, text};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};

/// In ascending order, with the bounds of the settings that have narrow ones.
const NUMBERS: &str = "-9223372036854775808 -2147483648 -131072 -2 -1 0 1 4 9 17 22 100 5000 15000 45000 60000 \
    524288 1048576 2147483639 2147483647 9223372036854775807 1.7E308";
/// A topic, a broker and a group.
const RESOURCES: [(i8, &str); 3] = [(2, "t"), (4, "1"), (32, "g")];
/// Settings that are at an extreme together. Some stop the load, so there are several such sets.
const SETS: usize = 6;

type Setting = ((i8, &'static str), String);

/// Sets or deletes a value, and returns whether the broker has accepted that.
fn alter(
    admin: &mut Client,
    ((kind, resource), name): &Setting,
    value: Option<&str>,
    validate_only: bool,
) -> bool {
    let config = AlterableConfig::default()
        .with_name(text(name))
        .with_value(value.map(text))
        .with_config_operation(i8::from(value.is_none()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(*kind)
        .with_resource_name(text(resource))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(validate_only);
    admin.call(1, &request).responses[0].error_code == 0
}

/// Each setting with the lowest and the highest value that the broker accepts.
fn extremes(admin: &mut Client) -> Vec<(Setting, [&'static str; 2])> {
    let mut found = Vec::new();
    for resource @ (kind, name) in RESOURCES {
        let all = DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configuration_keys(None);
        let configs = admin
            .call(4, &DescribeConfigsRequest::default().with_resources(vec![all]))
            .results
            .remove(0)
            .configs;
        for config in configs.into_iter().filter(|it| !it.read_only) {
            let values = match config.config_type {
                1 => "false true",
                3..=6 => NUMBERS,
                _ => continue,
            };
            let setting = (resource, config.name.to_string());
            let mut valid = values.split(' ').filter(|it| alter(admin, &setting, Some(it), true));
            let (Some(lowest), highest) = (valid.next(), valid.next_back()) else { continue };
            found.push((setting, [lowest, highest.unwrap_or(lowest)]));
        }
    }
    found
}

/// Any error code is allowed, but each request gets a response. `t` has the extreme topic configs,
/// and `u` those of the broker.
fn load(client: &mut Client) {
    for topic in ["t", "u"] {
        let batch = Batch::of(vec![Record::keyed("k", "v").at(now_ms())]).bytes();
        let response = client.call(9, &produce_request(topic, 0, -1, batch).with_timeout_ms(200));
        let offset = response.responses[0].partition_responses[0].base_offset;
        client.call(12, &fetch_request(topic, 0, offset).with_max_wait_ms(0));
    }
}

#[test]
fn no_setting_stops_a_broker_beyond_its_removal() {
    let mut cluster = Cluster::start(&[("log.cleaner.backoff.ms", "100")]);
    for topic in ["t", "u"] {
        cluster.create(
            topic,
            1,
            &[("cleanup.policy", "compact,delete"), ("leader.replication.throttled.replicas", "*")],
        );
        cluster.reassign(topic, &[1, 2, 3]);
        cluster.elect_preferred(topic);
    }
    let mut client = cluster.node(1).connect();
    let settings = extremes(&mut client);
    println!("{} settings", settings.len());
    assert!(settings.len() > 80, "{settings:?}");
    for first in 0..SETS {
        for side in [Some(0), Some(1), None] {
            for (setting, values) in settings.iter().skip(first).step_by(SETS) {
                // Two extremes may exclude each other.
                let is_accepted = alter(&mut client, setting, side.map(|side| values[side]), false);
                assert!(is_accepted || side.is_some(), "{setting:?}");
                load(&mut client);
            }
            // The periodic work of each second sees the values too.
            let end = Instant::now() + Duration::from_millis(side.map_or(0, |_| 1_200));
            while Instant::now() < end {
                load(&mut client);
            }
        }
        for topic in ["t", "u"] {
            cluster.await_in_sync(topic);
            // A threshold for low space, for example, moves leadership away from node 1.
            cluster.elect_preferred(topic);
            let batch = Batch::of(vec![Record::keyed("k", "v").at(now_ms())]).bytes();
            assert_eq!(client.produce(topic, 0, batch).error_code, 0, "{topic} after set {first}");
        }
    }
    for id in 1..=3 {
        let node = cluster.node(id);
        assert!(node.is_running() && !node.has_logged("panicked"), "{}", node.log_tail());
    }
}
