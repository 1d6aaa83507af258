//! `kelda topic delete`.

use clap::Args;
use kelda_client::admin::Cluster;
use kelda_client::admin::topics::delete_topics;
use kelda_client::connect::topics;
use kelda_client::{CliError, escape};
use protocol_compat::ErrorCode;

use super::done;
use crate::consent::Acts;
use crate::gaps::Gaps;
use crate::{internal_topics, say};

#[derive(Debug, Args)]
pub(super) struct Delete {
    /// Topic names.
    #[arg(required = true)]
    names: Vec<String>,
    /// Succeed if a topic does not exist.
    #[arg(long)]
    if_exists: bool,
    /// Also delete internal topics, such as __consumer_offsets with the offsets of all groups.
    #[arg(long)]
    allow_internal: bool,
    #[command(flatten)]
    mode: Acts,
}

impl Delete {
    pub(super) fn run(self, cluster: &mut Cluster, timeout_ms: i32) -> Result<(), CliError> {
        let consent = self.mode.consent();
        if self.if_exists {
            // Such a name is a slip, as from a list with CRLF, and its topic would stay in silence.
            let checked =
                self.names.iter().try_for_each(|it| controller::decide::names::validate(it));
            checked.map_err(|why| CliError::Usage(escape::line(&why).to_string()))?;
        }
        if !self.allow_internal {
            internal_topics::refuse_deletion(&topics(cluster.bootstrap()?, &self.names)?)?;
        }
        let names = Vec::from_iter(self.names.iter().map(String::as_str));
        let results = if consent.obtain(|| cluster.preview_topics_deletion(&names))? {
            let deleted = delete_topics(cluster.bootstrap()?, &self.names, timeout_ms)?.into_iter();
            Vec::from_iter(deleted.map(|it| (it.name, it.error_code, it.error_message)))
        } else {
            let found = topics(cluster.bootstrap()?, &self.names)?.into_iter();
            Vec::from_iter(found.map(|it| (it.name, it.error_code, None)))
        };
        let (mut outcome, gaps) = (Ok(()), Gaps::default());
        for (name, code, reason) in results {
            let name = name.as_ref().map_or("", |name| name.as_str());
            if self.if_exists && code == ErrorCode::UnknownTopicOrPartition.code() {
                continue;
            }
            match done(cluster.bootstrap()?, name, code, reason.as_ref()) {
                Ok(()) => {
                    say!("{} topic {name}", consent.verb("deleted", "would delete"));
                    if let Some(warning) = reason.filter(|it| !it.is_empty()) {
                        gaps.report(&format!("topic {name}: {}", warning.as_str()));
                    }
                }
                failed => outcome = failed,
            }
        }
        outcome.and_then(|()| gaps.check())
    }
}
