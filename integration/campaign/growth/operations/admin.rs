//! Operations on metadata, configs and connections.

use anyhow::{Result, ensure};
use integration::harness::http;
use integration::wire::requests::text;
use integration::wire::router::{create_request, delete_request, success};
use integration::wire::{await_leaders, set_topic_config, unique};
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    DescribeLogDirsRequest, DescribeTopicPartitionsRequest, IncrementalAlterConfigsRequest,
    ListPartitionReassignmentsRequest, TopicName,
};

use crate::growth::counts::Counts;
use crate::growth::rig::{Rig, TOPIC};
use crate::growth::sampler::Sampler;

const BROKER_RESOURCE: i8 = 4;

pub(super) fn metadata(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    sampler.measure(|| success("Metadata", client.try_metadata(12, &[TOPIC])?.topics[0].error_code))
}

pub(super) fn describe_page(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    let request = DescribeTopicPartitionsRequest::default().with_response_partition_limit(1);
    sampler.measure(|| {
        success("DescribeTopicPartitions", client.try_call(0, &request)?.topics[0].error_code)
    })
}

pub(super) fn log_dirs(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    let topic = DescribableLogDirTopic::default().with_topic(TopicName(text(TOPIC)));
    let request =
        DescribeLogDirsRequest::default().with_topics(Some(vec![topic.with_partitions(vec![0])]));
    sampler.measure(|| {
        let response = client.try_call(4, &request)?;
        ensure!(response.results[0].topics.len() == 1, "DescribeLogDirs returned {response:?}");
        Ok(())
    })
}

pub(super) fn reassignments(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    let request = ListPartitionReassignmentsRequest::default().with_topics(None);
    sampler
        .measure(|| success("ListPartitionReassignments", client.try_call(0, &request)?.error_code))
}

pub(super) fn connect(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    sampler.measure_at_most(50, || {
        ensure!(rig.connect()?.metadata_has_brokers(), "the connection is not served");
        Ok(())
    })
}

pub(super) fn readyz(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    sampler.measure_at_most(50, || {
        let response = http::get(rig.cluster.pages(1), "/readyz")?;
        ensure!(response.status == 200, "/readyz returned {}", response.body);
        Ok(())
    })
}

pub(super) fn create_and_delete(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    sampler.measure(|| {
        let name = unique("brief.topic");
        let created = client.try_call(7, &create_request(&name, &[&[1]], &[]))?;
        success("CreateTopics", created.topics[0].error_code)?;
        await_leaders(&mut client, &name, 1);
        success("DeleteTopics", client.try_call(5, &delete_request(&name))?.responses[0].error_code)
    })
}

pub(super) fn topic_config(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let (mut client, mut bytes) = (rig.connect()?, 2_000_000);
    sampler.measure(|| {
        bytes += 1;
        set_topic_config(&mut client, TOPIC, "max.message.bytes", &bytes.to_string());
        Ok(())
    })
}

pub(super) fn broker_config(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let (mut client, mut bytes) = (rig.connect()?, 2_000_000);
    // Brokers would apply several changes in a row as one.
    sampler.measure_at_most(1, || {
        bytes += 1;
        let change = AlterableConfig::default()
            .with_name(text("message.max.bytes"))
            .with_value(Some(text(&bytes.to_string())));
        let resource = AlterConfigsResource::default().with_resource_type(BROKER_RESOURCE);
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![resource.with_configs(vec![change])]);
        success("IncrementalAlterConfigs", client.try_call(1, &request)?.responses[0].error_code)
    })
}
