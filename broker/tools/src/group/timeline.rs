//! `kelda group timeline`: asks the admin port of the broker that coordinates the group.

use clap::Args;
use kelda_client::client::bootstrap_servers;
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use serde_json::Value;

use crate::{admin, say, time};

#[derive(Debug, Args)]
pub(super) struct Timeline {
    /// Group id.
    group: String,
    /// Admin listener of the group's coordinator. Default: port 9404 of the first bootstrap server.
    /// Start with https:// for TLS.
    #[arg(long, env = "KELDA_ADMIN_URL")]
    admin: Option<String>,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

/// The admin listener on the host of the first of these brokers.
fn beside(brokers: &str) -> String {
    let broker = bootstrap_servers(brokers).next().unwrap_or_default();
    let host = broker.rsplit_once(':').map_or("", |(host, _)| host);
    format!("{host}:{}", admin::DEFAULT_PORT)
}

impl Timeline {
    pub(super) fn run(&self, connect: &ConnectArgs) -> Result<(), CliError> {
        let properties = connect.properties.load()?;
        let admin = self.admin.clone().unwrap_or_else(|| beside(connect.bootstrap(&properties)));
        let path = format!("/groups/{}/timeline", admin::escape(&self.group));
        let (status, body) = admin::Listener::new(&admin, properties)?.get(&path)?;
        match status {
            200 => {}
            404 => return Err(CliError::NotFound(body.trim().to_owned())),
            _ => return Err(CliError::Failed(format!("{admin}: {}", body.trim()))),
        }
        if self.json {
            say!("{}", body.trim());
            return Ok(());
        }
        let answer: Value = serde_json::from_str(&body)
            .map_err(|error| CliError::Failed(format!("{admin}: {error}")))?;
        if let Some(dropped) = answer["dropped"].as_u64().filter(|dropped| *dropped > 0) {
            say!("{dropped} older events were dropped");
        }
        for event in answer["events"].as_array().into_iter().flatten() {
            let at = time::format(event["at_ms"].as_i64().unwrap_or(0));
            say!("{at}  {}", event["text"].as_str().unwrap_or_default());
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
