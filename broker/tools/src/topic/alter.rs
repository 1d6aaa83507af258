//! `kelda topic alter`: adds partitions, and sets and deletes configs.

use clap::Args;
use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kelda_client::admin::preview::Preview;
use kelda_client::admin::topics::add_partitions;
use kelda_client::admin::{Cluster, ConfigOwner};
use kelda_client::client::{Client, text};
use kelda_client::connect::empty;
use kelda_client::refusal::Refusal;
use kelda_client::{CliError, escape};
use kelda_config::nearest::nearest;

use super::{describe_configs, done};
use crate::consent::{Acts, Consent};
use crate::gaps::Gaps;
use crate::{config, counted, say};

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub(super) struct Alter {
    /// The topic.
    name: String,
    /// Increase the partition count to this number. This changes the mapping of keys to partitions.
    #[arg(long, short, group = "change")]
    partitions: Option<i32>,
    /// A topic config, such as retention.ms=7d or retention.bytes=10GiB. Repeatable.
    #[arg(long, short, group = "change", value_name = "NAME=VALUE")]
    config: Vec<String>,
    /// Restore the default of a config. Repeatable.
    #[arg(long, group = "change", value_name = "NAME")]
    delete_config: Vec<String>,
    #[command(flatten)]
    mode: Acts,
}

type Changes<'a> = [(&'a str, Option<&'a str>)];

impl Alter {
    /// Sets the configs first, because that can be undone.
    pub(super) fn run(self, cluster: &mut Cluster, timeout_ms: i32) -> Result<(), CliError> {
        let (name, set, consent) = (&*self.name, config::pairs(&self.config)?, self.mode.consent());
        self.check_deleted(cluster.bootstrap()?)?;
        let set = set.iter().map(|(config, value)| (&**config, Some(&**value)));
        let changes = Vec::from_iter(set.chain(self.delete_config.iter().map(|it| (&**it, None))));
        if consent != Consent::Given {
            self.change_configs(cluster, &changes, true)?;
        }
        // An invalid count must not leave the configs changed.
        if consent != Consent::Given || !changes.is_empty() {
            self.widen(cluster, timeout_ms, true)?;
        }
        let acts = consent.obtain(|| self.preview(cluster, &changes))?;
        let gaps = Gaps::default();
        if acts {
            gaps.report_of_broker(self.change_configs(cluster, &changes, false)?);
        }
        let would = consent.verb("", "would ");
        for (config, value) in &changes {
            let line = match value.map(|it| config::with_unit(config, it)) {
                Some(value) => format!("{would}set {config}={value} for topic {name}"),
                None => format!("{would}unset {config} for topic {name}"),
            };
            // Scripts may compare the standard output of a real run.
            if acts { errln!("{}", escape::line(&line)) } else { say!("{line}") }
        }
        if acts && !changes.is_empty() {
            say!("altered {} of topic {name}", counted(changes.len(), "config"));
        }
        match self.partitions.map(|count| counted(count, "partition")) {
            Some(count) if acts => {
                self.widen(cluster, timeout_ms, false)?;
                say!("topic {name} has {count} now");
            }
            Some(count) => say!("topic {name} would have {count}"),
            None => {}
        }
        gaps.check()
    }

    fn preview(&self, cluster: &mut Cluster, changes: &Changes<'_>) -> Result<Preview, CliError> {
        let preview = match changes {
            [] => Preview::new(&self.name),
            _ => cluster.preview_configs(ConfigOwner::Topic(&self.name), changes)?,
        };
        Ok(match self.partitions {
            Some(count) => preview.and(cluster.preview_partitions(&self.name, count)?),
            None => preview,
        })
    }

    /// A broker accepts the deletion of any name.
    fn check_deleted(&self, client: &mut Client) -> Result<(), CliError> {
        if self.delete_config.is_empty() {
            return Ok(());
        }
        let topic = MetadataResponseTopic::default().with_name(Some(TopicName(text(&self.name))));
        let described = describe_configs(client, &[topic])?.into_iter().next().ok_or_else(empty)?;
        done(client, &self.name, described.error_code, described.error_message.as_ref())?;
        let known = || described.configs.iter().map(|config| config.name.as_str());
        let unknown = self.delete_config.iter().find(|wanted| known().all(|name| name != *wanted));
        unknown.map_or(Ok(()), |wanted| {
            let near = nearest(wanted, known()).map(|near| format!("; nearest: {near}"));
            let near = near.unwrap_or_default();
            Err(CliError::Usage(format!("unknown topic config {wanted}{near}")))
        })
    }

    fn change_configs(
        &self,
        cluster: &mut Cluster,
        changes: &Changes<'_>,
        validate_only: bool,
    ) -> Result<Option<String>, CliError> {
        if changes.is_empty() {
            return Ok(None);
        }
        let result = cluster.change_configs(ConfigOwner::Topic(&self.name), changes, validate_only);
        result.or_else(|refusal| self.explain(cluster, Err(refusal)).map(|()| None))
    }

    fn widen(
        &self,
        cluster: &mut Cluster,
        timeout_ms: i32,
        validate_only: bool,
    ) -> Result<(), CliError> {
        let Some(count) = self.partitions else { return Ok(()) };
        let result =
            add_partitions(cluster.bootstrap()?, (&self.name, count), timeout_ms, validate_only);
        self.explain(cluster, result)
    }

    fn explain(&self, cluster: &mut Cluster, result: Result<(), Refusal>) -> Result<(), CliError> {
        match result {
            Err(Refusal::Broker(code, reason)) => {
                done(cluster.bootstrap()?, &self.name, code, reason.as_deref().map(text).as_ref())
            }
            result => Ok(result?),
        }
    }
}
