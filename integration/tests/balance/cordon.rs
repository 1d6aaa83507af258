//! `cordoned.log.dirs`. `KELDA_TEST_BROKER=kafka` runs the same test against Apache Kafka.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Result, ensure};
use integration::harness::{Broker, Cluster, Kind, build_kelda, eventually};
use integration::wire::requests::{text, topic_name};
use integration::wire::router::create_request;
use integration::wire::{Client, create_named};
use kafka_protocol::ResponseError::{self, InvalidReplicaAssignment, InvalidReplicationFactor};
use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use kafka_protocol::messages::{AlterReplicaLogDirsRequest, CreateTopicsRequest};
use kelda_client::admin::{Resource, alter_configs_request};

use super::rig::Rig;

fn cordon(client: &mut Client, id: i32, value: Option<&str>) -> Option<ResponseError> {
    let request = alter_configs_request([(Resource::Broker(id), [("cordoned.log.dirs", value)])]);
    ResponseError::try_from_code(client.call(1, &request).responses[0].error_code)
}

/// Waits until the controller responds to the validation of a new topic with this error.
fn await_verdict(
    client: &mut Client,
    request: &CreateTopicsRequest,
    expected: Option<ResponseError>,
) -> Result<()> {
    eventually(|| {
        let result =
            client.try_call(7, &request.clone().with_validate_only(true))?.topics.remove(0);
        ensure!(ResponseError::try_from_code(result.error_code) == expected, "{result:?}");
        Ok(())
    })
}

#[test]
fn a_cordoned_directory_receives_no_new_partitions() -> Result<()> {
    let mut paths = Vec::new();
    let broker = Broker::start_in(|folder| {
        paths.extend(["a", "b"].map(|name| folder.join(name)));
        vec![("log.dirs", format!("{},{}", paths[0].display(), paths[1].display()))]
    });
    let (mut client, first) = (broker.connect(), paths[0].to_string_lossy());
    for invalid in ["/no/such/directory", &format!("*,{first}")] {
        assert_eq!(cordon(&mut client, 1, Some(invalid)), Some(ResponseError::InvalidRequest));
    }
    assert_eq!(cordon(&mut client, 1, Some(&first)), None);
    create_named(&mut client, "t", 4, &[]);
    assert!((0..4).all(|index| paths[1].join(format!("t-{index}")).is_dir()));

    let topic =
        AlterReplicaLogDirTopic::default().with_name(topic_name("t")).with_partitions(vec![0]);
    let target = AlterReplicaLogDir::default().with_path(text(&first)).with_topics(vec![topic]);
    let response = client.call(2, &AlterReplicaLogDirsRequest::default().with_dirs(vec![target]));
    assert_eq!(response.results[0].partitions[0].error_code, InvalidReplicaAssignment.code());

    let manual = create_request("u", &[&[1]], &[]);
    let mut placed = create_request("u", &[], &[]);
    (placed.topics[0].num_partitions, placed.topics[0].replication_factor) = (1, 1);
    await_verdict(&mut client, &manual, None)?;
    assert_eq!(cordon(&mut client, 1, Some("*")), None);
    await_verdict(&mut client, &manual, Some(InvalidReplicaAssignment))?;
    await_verdict(&mut client, &placed, Some(InvalidReplicationFactor))?;
    assert_eq!(cordon(&mut client, 1, None), None);
    await_verdict(&mut client, &placed, None)
}

#[test]
fn a_cordon_reaches_a_remote_controller_and_survives_a_restart() -> Result<()> {
    let mut cluster = Cluster::start_pair(Kind::selected(), Kind::Kelda, &[]);
    let (mut client, request) = (cluster.node(1).connect(), create_request("t", &[&[2]], &[]));
    assert_eq!(cordon(&mut cluster.node(2).connect(), 2, Some("*")), None);
    await_verdict(&mut client, &request, Some(InvalidReplicaAssignment))?;
    cluster.node(2).stop();
    cluster.node(2).start_again();
    let result = client.call(7, &request).topics.remove(0);
    assert!(result.error_message.is_some_and(|message| message.contains("are cordoned")));
    assert_eq!(cordon(&mut cluster.node(2).connect(), 2, None), None);
    await_verdict(&mut client, &request, None)
}

#[test]
fn kafka_configs_lets_the_named_broker_validate_a_cordon() -> Result<()> {
    let rig = Rig::start(3, &[]);
    let alter = |value| {
        let mut command = Command::new(build_kelda());
        command.arg0("kafka-configs").args(["--bootstrap-server", &rig.cluster.nodes[0].address()]);
        command.args(["--alter", "--broker", "2", "--add-config"]);
        command.arg(format!("cordoned.log.dirs={value}")).output()
    };
    let error = String::from_utf8(alter("/no/such/directory")?.stderr)?;
    assert!(error.contains("expected entries of log.dirs"), "{error}");
    assert!(alter("*")?.status.success());
    eventually(|| {
        ensure!(rig.json("cluster status")?["brokers"][1]["state"] == "cordoned");
        Ok(())
    })
}

#[test]
fn an_old_metadata_version_has_maintenance_mode_instead() -> Result<()> {
    let mut cluster = Cluster::start_mixed_with("4.2.0", Kind::Kelda, Kind::Kelda);
    let outcome = cordon(&mut cluster.node(2).connect(), 2, Some("*"));
    assert_eq!(outcome, Some(ResponseError::InvalidConfig));
    let mut rig = Rig { cluster };
    rig.await_brokers(2);
    assert!(rig.text("broker decommission 2 --execute")?.contains("Broker 2 is not cordoned"));
    assert_eq!(rig.json("cluster rebalance")?["plan"]["brokers"][1]["state"], "maintenance");
    rig.text("broker decommission 2 --cancel")?;
    assert_eq!(rig.json("cluster rebalance")?["plan"]["brokers"][1]["state"], "active");
    Ok(())
}
