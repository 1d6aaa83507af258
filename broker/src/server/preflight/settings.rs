//! `kelda serve --check`: the steps of a start that depend only on the settings and on the files
//! that they name. They open no log directory and no port, so they can run beside the node.

use std::net::Ipv4Addr;

use kelda_client::{CliError, errln, escape};
use kelda_config::BrokerConfig;
use kelda_tools::say;
use tracing_subscriber::layer::SubscriberExt;

use super::{Warnings, logs, security};
use crate::remote_log::RemoteStorage;

/// Prints the warnings of a start, and fails with all of its errors.
pub(crate) fn check(config: &BrokerConfig) -> Result<(), CliError> {
    let log = Warnings::default();
    let results =
        tracing::subscriber::with_default(tracing_subscriber::registry().with(log.clone()), || {
            [logs(config), security(config), object_store(config), distinct(&sockets(config))]
        });
    for warning in config.settings.warnings().iter().chain(&log.lines()) {
        errln!("kelda: warning: {}", escape::line(warning));
    }
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    if !errors.is_empty() {
        return Err(CliError::Failed(format!("invalid configuration:\n{}", errors.join("\n"))));
    }
    say!("The settings are valid.");
    Ok(())
}

/// The store and its cache send no request and create no file before their first use.
fn object_store(config: &BrokerConfig) -> Result<(), String> {
    if !config.roles.broker {
        return Ok(());
    }
    RemoteStorage::open(config).map(drop).map_err(|error| error.to_string())
}

/// An address that a start must bind.
struct Socket {
    /// The listener or the setting.
    owner: String,
    host: String,
    port: u16,
}

impl Socket {
    /// Whether no host can bind both. Names are not resolved, because this may be another host.
    fn collides_with(&self, other: &Self) -> bool {
        let covers = |wide: &str, host: &str| match wide {
            "" | "::" => !host.contains(':'),
            "0.0.0.0" => host.parse::<Ipv4Addr>().is_ok(),
            _ => false,
        };
        let (own, others) = (&self.host, &other.host);
        self.port == other.port
            && self.port != 0
            && (own.eq_ignore_ascii_case(others) || covers(own, others) || covers(others, own))
    }
}

fn sockets(config: &BrokerConfig) -> Vec<Socket> {
    const ADMIN: &str = "kelda.admin.listener";
    let listeners = config.listeners.iter().map(|it| Socket {
        owner: format!("listener {}", it.name),
        host: it.host.clone(),
        port: it.port,
    });
    // A node starts without its admin listener if the default port is taken.
    let admin = config.settings.explicit_value(ADMIN).and_then(|_| config.admin_listener.clone());
    let registry = config.schema_registry_listener().filter(|_| config.roles.broker);
    let http = [(ADMIN, admin), ("kelda.schema.registry.listener", registry)].into_iter();
    let http = http.filter_map(|(setting, address)| {
        address.map(|(host, port)| Socket { owner: setting.to_owned(), host, port })
    });
    listeners.chain(http).collect()
}

fn distinct(sockets: &[Socket]) -> Result<(), String> {
    for (index, socket) in sockets.iter().enumerate() {
        if let Some(earlier) = sockets[..index].iter().find(|it| it.collides_with(socket)) {
            return Err(format!(
                "{} and {} both use port {}",
                earlier.owner, socket.owner, socket.port
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certain_collisions_are_errors() {
        for (first, second, collides) in [
            (("", 1), ("", 1), true),
            (("", 1), ("", 2), false),
            (("", 0), ("", 0), false),
            (("", 1), ("localhost", 1), true),
            (("127.0.0.1", 1), ("0.0.0.0", 1), true),
            (("Host", 1), ("host", 1), true),
            (("127.0.0.1", 1), ("127.0.0.2", 1), false),
            (("0.0.0.0", 1), ("::1", 1), false),
            (("one", 1), ("two", 1), false),
        ] {
            let sockets = [first, second].map(|(host, port)| Socket {
                owner: String::new(),
                host: host.to_owned(),
                port,
            });
            assert_eq!(distinct(&sockets).is_err(), collides, "{first:?} {second:?}");
        }
    }
}
