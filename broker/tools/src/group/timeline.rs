//! `kelda group timeline`: the events that the coordinator of a group has recorded.

use clap::Args;
use kelda_client::admin::Cluster;
use kelda_client::client::bootstrap_servers;
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_client::properties::Properties;
use kelda_client::{escape, report};
use kelda_coordinator::group::timeline::Told;

use crate::{admin, say, time};

#[derive(Debug, Args)]
pub(super) struct Timeline {
    /// Group id.
    group: String,
    /// Query this admin listener instead of finding the coordinator. Start with https:// for TLS.
    #[arg(long, env = "KELDA_ADMIN_URL")]
    admin: Option<String>,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

/// The default admin listener on the host of the first of these brokers.
fn beside(brokers: &str) -> String {
    let broker = bootstrap_servers(brokers).next().unwrap_or_default();
    let host = broker.rsplit_once(':').map_or("", |(host, _)| host);
    format!("{host}:{}", admin::DEFAULT_PORT)
}

impl Timeline {
    /// The timeline as JSON.
    fn fetch(&self, args: &ConnectArgs) -> Result<String, CliError> {
        let properties =
            if self.admin.is_some() { args.properties.load()? } else { args.load_properties()? };
        if let Some(admin) = &self.admin {
            return self.fetch_from_admin(admin, properties);
        }
        let mut cluster = match Cluster::connect(&args.load()?) {
            Ok(cluster) => cluster,
            Err(error) => {
                let admin = beside(args.bootstrap(&properties));
                return self.fetch_from_admin(&admin, properties).map_err(|_| error);
            }
        };
        let found = cluster.persist(|cluster| {
            let coordinator = cluster.coordinator(&self.group)?;
            Ok(report::timeline(cluster.connection(&coordinator)?, &self.group)?)
        })?;
        if let Some(json) = found {
            return Ok(String::from_utf8_lossy(&json).into_owned());
        }
        let Some(group) = cluster.describe(&self.group)? else {
            return Err(cluster.not_found(&self.group));
        };
        // Kelda 0.1.0 serves timelines only on its admin listener.
        if let Ok(json) = self.fetch_from_admin(&beside(&group.coordinator), properties) {
            return Ok(json);
        }
        Err(CliError::NotFound(format!(
            "the coordinator of group {}, {}, reports no events: there were none since it became \
             the coordinator, or it is not a Kelda broker",
            escape::line(&group.id),
            group.coordinator
        )))
    }

    fn fetch_from_admin(&self, admin: &str, properties: Properties) -> Result<String, CliError> {
        let path = format!("/groups/{}/timeline", admin::escape(&self.group));
        match admin::Listener::new(admin, properties)?.get(&path)? {
            (200, body) => Ok(body),
            (404, body) => Err(CliError::NotFound(body.trim().to_owned())),
            (_, body) => Err(CliError::Failed(format!("{admin}: {}", body.trim()))),
        }
    }

    pub(super) fn run(&self, connect: &ConnectArgs) -> Result<(), CliError> {
        let body = self.fetch(connect)?;
        if self.json {
            say!("{}", body.trim());
            return Ok(());
        }
        let timeline: Told = serde_json::from_str(&body)
            .map_err(|error| CliError::Failed(format!("invalid timeline: {error}")))?;
        if timeline.dropped > 0 {
            say!("{} older events were dropped", timeline.dropped);
        }
        for event in &timeline.events {
            say!("{}  {}", time::format(event.at_ms), event.text);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_admin_listener_is_on_the_brokers_host() {
        for (brokers, due) in [
            ("localhost:9092", "localhost:9404"),
            ("kafka", "kafka:9404"),
            ("[::1]:1, b:2", "[::1]:9404"),
        ] {
            assert_eq!(super::beside(brokers), due);
        }
    }
}
