//! Compares the defaults of running Kelda and Apache Kafka nodes with the table in `docs/config.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Result, ensure};
use integration::harness::{Broker, Kind, eventually};
use integration::wire::Client;
use integration::wire::requests::text;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{ApiVersionsRequest, DescribeConfigsRequest};

const DEFAULT_CONFIG: i8 = 5;
/// The settings without which a single Kafka node does not work. Their defaults are still reported.
const REQUIRED: &str = "process.roles node.id controller.quorum.voters controller.listener.names \
    listeners log.dirs kelda.admin.listener offsets.topic.replication.factor \
    transaction.state.log.replication.factor transaction.state.log.min.isr \
    share.coordinator.state.topic.replication.factor share.coordinator.state.topic.min.isr";
const TOPICS: [&str; 4] = ["t", "__consumer_offsets", "__transaction_state", "__share_group_state"];

/// Values as the page writes them, by name.
type Values = BTreeMap<String, String>;

fn cell(value: Option<&str>) -> String {
    match value {
        None => "none".to_owned(),
        Some("") => "empty".to_owned(),
        Some(value) => format!("`{value}`"),
    }
}

/// The effective configs of a resource, and the defaults of the required settings.
fn describe(client: &mut Client, kind: i8, name: &str) -> Result<Values> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_include_synonyms(true);
    let result = client.try_call(4, &request.with_resources(vec![resource]))?.results.remove(0);
    ensure!(result.error_code == 0 && !result.configs.is_empty(), "{result:?}");
    let configs = result.configs.iter().filter(|it| !it.name.starts_with("kelda."));
    let values = configs.map(|config| {
        let value = if REQUIRED.split(' ').any(|name| name == config.name.as_str()) {
            let default = config.synonyms.iter().find(|it| it.source == DEFAULT_CONFIG);
            default.and_then(|it| it.value.as_deref())
        } else {
            config.value.as_deref()
        };
        (config.name.to_string(), cell(value))
    });
    Ok(values.collect())
}

fn observe(kind: Kind) -> Result<Values> {
    let mut broker = Broker::configured(kind, &[]);
    for name in ["replication.factor", "min.isr"] {
        broker.set(&format!("share.coordinator.state.topic.{name}"), "1");
    }
    let file = fs::read_to_string(broker.settings())?;
    let is_required =
        |line: &&str| REQUIRED.split(' ').any(|it| line.split('=').next() == Some(it));
    fs::write(
        broker.settings(),
        file.split_inclusive('\n').filter(is_required).collect::<String>(),
    )?;
    broker.start_again();
    let mut client = broker.connect();
    let mut values = describe(&mut client, 4, "1")?;
    let mut add = |resource: &str, found: Values| {
        values.extend(found.into_iter().map(|(name, value)| (format!("{resource}/{name}"), value)));
    };
    add("group", describe(&mut client, 32, "g")?);
    add("client-metrics", describe(&mut client, 16, "m")?);
    for name in TOPICS {
        let topic = eventually(|| {
            let topic = client.metadata(12, &[name], true).topics.remove(0);
            ensure!(topic.error_code == 0, "{topic:?}");
            Ok(topic)
        })?;
        let mut configs = describe(&mut client, 2, name)?;
        configs.insert("partitions".to_owned(), format!("`{}`", topic.partitions.len()));
        add(name, configs);
    }
    let versions = ApiVersionsRequest::default()
        .with_client_software_name(text("test"))
        .with_client_software_version(text("1"));
    let features = client.call(4, &versions).finalized_features.into_iter();
    let levels = features.map(|it| (it.name.to_string(), format!("`{}`", it.max_version_level)));
    add("feature", levels.collect());
    let advertised = client.metadata(12, &[], false).brokers.remove(0);
    values.insert("advertised host".to_owned(), cell(Some(&advertised.host)));
    Ok(values)
}

#[test]
fn only_the_documented_defaults_differ() -> Result<()> {
    let (kafka, kelda) = (observe(Kind::Kafka)?, observe(Kind::Kelda)?);
    assert!(kafka.len() > 450, "only {} values", kafka.len());
    let names: BTreeSet<_> = kafka.keys().chain(kelda.keys()).collect();
    let differences: Vec<_> = names
        .iter()
        .map(|name| (name, [&kafka, &kelda].map(|it| it.get(*name).map_or("absent", |it| it))))
        .filter(|(_, [kafka, kelda])| kafka != kelda)
        .map(|(name, [kafka, kelda])| format!("| `{name}` | {kafka} | {kelda}"))
        .collect();
    let page = include_str!("../../../docs/config.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| setting | Kafka | Kelda |"));
    let rows = table.skip(2).take_while(|line| line.starts_with('|'));
    let documented: Vec<_> = rows.filter_map(|row| Some(row.rsplit_once(" | ")?.0)).collect();
    assert_eq!(differences, documented, "of {} values", names.len());
    Ok(())
}
