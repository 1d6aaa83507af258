//! The admin listener of the node whose environment a command shares, as in a container.

use std::net::IpAddr;
use std::path::Path;

use kelda_client::error::CliError;
use kelda_client::properties::Properties;
use kelda_config::Settings;
use kelda_config::security::prefixed;

use super::{PASSWORD, USERNAME, tls_client};

const LISTENER: &str = "KELDA_ADMIN";
/// The image's entry point starts the node with the first of its two files that exists. The last is
/// that of the packages.
const FILES: [&str; 3] = [
    "/mnt/shared/config/server.properties",
    "/etc/kafka/kafka.properties",
    "/etc/kelda/server.properties",
];

pub(super) struct LocalNode(pub(super) Settings);

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
}

fn split(address: &str) -> Option<(&str, &str)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port))
}

impl LocalNode {
    /// `None` if no node could start with this environment.
    pub(super) fn load() -> Option<Self> {
        let environment = || {
            std::env::vars_os().filter_map(|(name, value)| {
                Some((name.into_string().ok()?, value.into_string().ok()?))
            })
        };
        let file = FILES.iter().map(Path::new).find(|path| path.is_file());
        // The user may not be allowed to read the file.
        [file, None]
            .into_iter()
            .find_map(|it| Settings::load(it, environment(), &[]).ok())
            .map(Self)
    }

    /// The node, if `HOST:PORT` can be its admin listener. Its secrets go to no other host.
    pub(super) fn at(address: &str) -> Option<Self> {
        let (host, _) = split(address)?;
        Self::load().filter(|node| is_loopback(host) || node.address().as_deref() == Some(address))
    }

    /// The address of the admin listener for a client on the same host, if it is configured.
    pub(super) fn address(&self) -> Option<String> {
        let address = self.0.explicit_value("kelda.admin.listener")?.trim();
        let (host, port) = split(address)?;
        let is_any = host.is_empty() || host.parse().is_ok_and(|it: IpAddr| it.is_unspecified());
        Some(if is_any { format!("localhost:{port}") } else { address.to_owned() })
    }

    pub(super) fn login(&self) -> Option<(&str, &str)> {
        Some((self.0.text(USERNAME), self.0.text(PASSWORD))).filter(|(user, _)| !user.is_empty())
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.0.text("kelda.admin.security.protocol") == "SSL"
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.of_listener(LISTENER, name).filter(|value| !value.trim().is_empty())
    }

    /// TLS settings to try in order. The first trust the node's own certificate. The second trust
    /// its trust store, because the certificate in use may differ from the file. Neither checks the
    /// host name, since a node's certificate rarely names the loopback address.
    pub(super) fn tls(&self) -> Result<Vec<kelda_tls::Client>, CliError> {
        let mut common = vec![("ssl.endpoint.identification.algorithm", Some(""))];
        if self.0.text(&prefixed(LISTENER, "ssl.client.auth")).eq_ignore_ascii_case("required") {
            let keys = kelda_tls::RECONFIGURABLE.iter().filter(|it| it.starts_with("ssl.key"));
            common.extend(keys.map(|name| (*name, self.get(name))));
        }
        let stores = [
            ["ssl.keystore.location", "ssl.keystore.certificate.chain", "ssl.keystore.password"],
            ["ssl.truststore.location", "ssl.truststore.certificates", "ssl.truststore.password"],
        ];
        let (mut usable, mut error) = (Vec::new(), None);
        for [file, inline, password] in stores.map(|names| names.map(|name| self.get(name))) {
            // Without a store, the client would trust every public CA for any host.
            if file.or(inline).is_none() {
                continue;
            }
            let trust = [
                ("ssl.truststore.location", file),
                ("ssl.truststore.certificates", inline),
                ("ssl.truststore.password", password),
            ];
            let pairs = common.iter().chain(&trust);
            let pairs = pairs.filter_map(|(name, value)| Some(((*name).into(), (*value)?.into())));
            match tls_client(&Properties::from_iter(pairs)) {
                Ok(client) => usable.push(client),
                Err(other) => error = error.or(Some(other)),
            }
        }
        if usable.is_empty() {
            let reason =
                error.map_or_else(|| "it names no key store".to_owned(), |it| it.to_string());
            return Err(CliError::Unhealthy(format!(
                "the node's environment turns on TLS for the admin listener, but {reason}; pass \
                 --admin https://HOST:PORT with a trust store"
            )));
        }
        Ok(usable)
    }
}
