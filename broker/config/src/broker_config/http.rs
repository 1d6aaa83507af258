//! The addresses and protocols of the HTTP listeners.

use super::{BrokerConfig, Reader};
use crate::security::prefixed;

pub(super) const SCHEMA_REGISTRY: &str = "kelda.schema.registry.listener";

fn address(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':').filter(|_| !text.contains('/'))?;
    Some((host.trim_start_matches('[').trim_end_matches(']').to_owned(), port.parse().ok()?))
}

impl Reader<'_> {
    pub(super) fn http_listener(
        &mut self,
        name: &'static str,
        usual_port: u16,
    ) -> Option<(String, u16)> {
        let text = self.settings.text(name);
        let address = address(text);
        if address.is_none() && !text.is_empty() {
            let expected = format!(
                "expected HOST:PORT, such as 0.0.0.0:{usual_port}, or an empty value to disable it"
            );
            self.refuse(name, expected.as_str());
        }
        if address.is_some() {
            self.http_tls(name.trim_end_matches(".listener"));
        }
        address
    }

    /// A listener's own TLS settings apply only with its protocol. `stem` starts its settings' names.
    fn http_tls(&mut self, stem: &str) {
        let protocol = format!("{stem}.security.protocol");
        let (settings, prefix) = (self.settings, prefixed(&stem.replace('.', "_"), "ssl."));
        let mut own = settings.iter().map(|(name, _)| name).filter(|it| it.starts_with(&prefix));
        let asks = own.find(|name| !matches!(settings.text(name), "" | "none"));
        if let Some(name) = asks.filter(|_| settings.text(&protocol) != "SSL") {
            self.refuse(&protocol, format!("must be SSL when {name} is set"));
        }
    }

    /// The login belongs in a file, which the broker reads again after a failure.
    pub(super) fn console_registry(&mut self) {
        let name = "kelda.console.schema.registry.url";
        if self.settings.text(name).contains('@') {
            let valid = "remove the login from the URL, and set basic.auth.user.info in the file \
                of kelda.console.schema.registry.config";
            let mut problem = self.settings.problem(name, valid);
            problem.value = "[hidden]".to_owned();
            self.problems.push(problem);
        }
    }
}

impl BrokerConfig {
    /// The host and port of the schema registry, if this node serves it.
    #[must_use]
    pub fn schema_registry_listener(&self) -> Option<(String, u16)> {
        address(self.settings.text(SCHEMA_REGISTRY)).filter(|_| self.roles.broker)
    }
}
