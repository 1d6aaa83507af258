//! Every name of each release still exists. Additions need no change here.
//!
//! `KELDA_TEST_RECORD_RELEASE=COMMIT`, run in the tree of a release, writes the lists in
//! `data/released/COMMIT`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Result;
use integration::harness::{Cluster, build_kelda, eventually, repository, retry_write};
use integration::wire::requests::text;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{DescribeConfigsRequest, JoinGroupRequest};
use protocol_compat::api_table::APIS;

/// The names under which the binary can be called.
const PROGRAMS: &str = "kelda cub kafka-broker-api-versions kafka-cluster kafka-configs \
    kafka-console-consumer kafka-console-producer kafka-consumer-groups kafka-get-offsets \
    kafka-metadata-quorum kafka-server-start kafka-storage kafka-topics kafka-acls \
    kafka-delete-records kafka-dump-log kafka-features kafka-leader-election kafka-log-dirs \
    kafka-reassign-partitions";

/// The routes of the admin listener, for the topic `t` and the group `g`.
const ROUTES: &str = "/ /metrics /livez /readyz /readyz/news /healthz /groups/g/timeline /console \
    /console/brokers/1 /console/topics /console/topics/t /console/topics/t/configs \
    /console/topics/t/records /console/groups /console/groups/detail?id=g /console/transactions \
    /console/reassignments /console/acls";

fn includes_released(list: &str, current: impl IntoIterator<Item = String>) -> Result<()> {
    let current: BTreeSet<_> = current.into_iter().collect();
    let (releases, file) =
        (repository().join("integration/tests/data/released"), format!("{list}.txt"));
    if let Some(release) = std::env::var_os("KELDA_TEST_RECORD_RELEASE") {
        let text = current.iter().fold(String::new(), |text, name| text + name + "\n");
        fs::write(releases.join(release).join(&file), text)?;
    }
    let mut count = 0;
    for release in fs::read_dir(releases)? {
        let path = release?.path().join(&file);
        // An earlier release may lack the whole feature.
        let released = if path.exists() { fs::read_to_string(&path)? } else { String::new() };
        let missing: Vec<_> = released.lines().filter(|name| !current.contains(*name)).collect();
        anyhow::ensure!(missing.is_empty(), "missing from {}: {missing:#?}", path.display());
        count += released.lines().count();
    }
    anyhow::ensure!(count > 0, "no release has {list}");
    Ok(())
}

/// A command, its flags and their aliases, and the same for its subcommands, from `--help`.
pub(super) fn command_tree(words: &[&str]) -> Result<Vec<String>> {
    let output =
        Command::new(build_kelda()).arg0(words[0]).args(&words[1..]).arg("--help").output()?;
    let help = String::from_utf8([output.stdout, output.stderr].concat())?;
    let command = words.join(" ");
    assert!(help.contains("Usage:"), "{command}: {help}");
    let mut names = Vec::new();
    for line in help.lines() {
        let aliases = line.split_once("[alias").and_then(|(_, rest)| rest.split_once(": "));
        for list in [line, aliases.map_or("", |(_, list)| list)] {
            let flags = list.split([' ', ',', '[', ']', '=']).filter(|word| !word.is_empty());
            let flags = flags.take_while(|word| word.len() > 1 && word.starts_with('-'));
            names.extend(flags.map(|flag| format!("{command} {flag}")));
        }
    }
    let section = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    for name in section.map_while(|line| line.strip_prefix("  ")?.split(' ').next()) {
        if !["", "help"].contains(&name) {
            names.extend(command_tree(&[words, &[name]].concat())?);
        }
    }
    Ok(names)
}

#[test]
fn commands_and_flags() -> Result<()> {
    let trees = PROGRAMS.split(' ').map(|program| command_tree(&[program]));
    includes_released("commands", trees.collect::<Result<Vec<_>>>()?.concat())
}

#[test]
fn make_targets() -> Result<()> {
    let makefile = fs::read_to_string(repository().join("Makefile"))?;
    let campaigns = fs::read_to_string(repository().join("integration/campaigns.mk"))?;
    let lines: Vec<_> = makefile.lines().chain(campaigns.lines()).collect();
    // A target without a recipe has a help text.
    let is_rule = |it: &&[&str]| it[1].starts_with('\t') || it[0].contains(" ## ");
    let rules = lines.windows(2).filter(|it| !it[0].starts_with('\t')).filter(is_rule);
    let targets =
        rules.filter_map(|it| it[0].split_once(':')).flat_map(|(names, _)| names.split(' '));
    includes_released("make-targets", targets.map(str::to_owned))
}

/// The dotted names of the properties in a JSON schema.
fn properties(schema: &serde_json::Value, prefix: &str) -> Vec<String> {
    let children = schema["properties"].as_object().into_iter().flatten();
    children
        .flat_map(|(name, child)| {
            let nested = properties(child, &format!("{prefix}{name}."));
            nested.into_iter().chain([format!("{prefix}{name}")])
        })
        .collect()
}

#[test]
fn api_versions() -> Result<()> {
    let versions = APIS.iter().flat_map(|api| {
        (api.wire.min..=api.wire.max).map(|version| format!("{} v{version}", api.wire.name))
    });
    includes_released("api-versions", versions)
}

#[test]
fn chart_values() -> Result<()> {
    let schema = fs::read(repository().join("docker/helm/kelda/values.schema.json"))?;
    includes_released("chart-values", properties(&serde_json::from_slice(&schema)?, ""))
}

#[test]
fn settings_loggers_routes_and_metrics() -> Result<()> {
    let dialects = ("kelda.metrics.dialects", "jmx,exporter,confluent,strimzi,reporter,msk");
    let mut cluster = Cluster::unstarted(1, &[dialects]);
    cluster.node(1).set("offsets.topic.replication.factor", "1");
    cluster.start_all();
    cluster.create("t", 1, &[]);
    cluster.write("t", "record");
    retry_write(|| cluster.router().commit("g", "t", 0))?;
    let join = JoinGroupRequest::default()
        .with_group_id(text("g").into())
        .with_session_timeout_ms(300_000)
        .with_rebalance_timeout_ms(300_000)
        .with_protocol_type(text("test"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))]);
    assert_eq!(cluster.connect().call(3, &join).error_code, 0);
    for (list, kind, name) in
        [("topic-settings", 2, "t"), ("broker-settings", 4, "1"), ("loggers", 8, "1")]
    {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configuration_keys(None);
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let configs = cluster.connect().call(4, &request).results.remove(0).configs;
        includes_released(list, configs.iter().map(|config| config.name.to_string()))?;
    }
    cluster.await_healthy()?;
    for route in ROUTES.split(' ') {
        assert_eq!(cluster.status(1, route)?, 200, "{route}");
    }
    // Some series appear only after the broker's first periodic measurement.
    eventually(|| {
        let series = cluster.scrape(1).series.into_keys();
        includes_released(
            "metrics",
            series.filter_map(|it| it.split('{').next().map(str::to_owned)),
        )
    })
}
