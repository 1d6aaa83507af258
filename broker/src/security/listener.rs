//! The TLS and SASL configuration of one listener.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kelda_config::security::prefixed;
use kelda_config::{Listener, SecurityProtocol, Settings};
use kelda_sasl::{JaasFile, Mechanism};

use super::events::Events;
use super::pending::Pending;
use crate::runtime::audit;

const MAX_REAUTH: &str = "connections.max.reauth.ms";

/// Where a configuration is read from.
#[derive(Clone, Copy)]
pub(super) struct Sources<'a> {
    pub(super) settings: &'a Arc<Settings>,
    /// The settings for key stores and trust stores, which alone can change on a running listener.
    pub(super) stores: &'a Settings,
    pub(super) jaas: Option<&'a JaasFile>,
}

impl<'a> Sources<'a> {
    pub(super) fn new(settings: &'a Arc<Settings>, jaas: Option<&'a JaasFile>) -> Self {
        Self { settings, stores: settings, jaas }
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        self.settings.explicit_value(name).map(str::to_owned)
    }

    pub(super) fn tls(
        &self,
        listener: &str,
        protocol: SecurityProtocol,
    ) -> Result<kelda_tls::Settings, String> {
        self.stores.check_honoured(listener)?;
        let lookup = |name: &str| match name {
            _ if kelda_tls::RECONFIGURABLE.contains(&name) => {
                self.stores.of_listener(listener, name).map(str::to_owned)
            }
            // The unprefixed setting applies only to SSL listeners (KIP-684).
            "ssl.client.auth" if protocol.uses_sasl() || listener == super::ADMIN => {
                self.get(&prefixed(listener, name))
            }
            _ => self.settings.of_listener(listener, name).map(str::to_owned),
        };
        kelda_tls::Settings::from_lookup(lookup).map_err(|error| error.to_string())
    }

    /// Every setting that can affect a listener's SASL configuration.
    pub(super) fn sasl(&self, listener: &str) -> BTreeMap<String, String> {
        let prefix = prefixed(listener, "");
        let relevant = self.settings.iter().filter(|(name, _)| {
            let is_other = name.starts_with("listener.name.") && !name.starts_with(&prefix);
            let name = name.strip_prefix(&prefix).unwrap_or(name);
            !is_other && (name.contains("sasl.") || name.ends_with(MAX_REAUTH))
        });
        relevant.map(|(name, setting)| (name.to_owned(), setting.value.clone())).collect()
    }
}

/// What a listener requires of new connections.
pub(crate) struct ListenerSecurity {
    pub(crate) endpoint: Listener,
    tls: Option<kelda_tls::Server>,
    pub(crate) sasl: Option<Arc<Sasl>>,
    /// `connection.failed.authentication.delay.ms`.
    pub(crate) failure_delay: Duration,
    /// `kelda.authentication.timeout.ms`.
    pub(crate) timeout: Duration,
    /// Shared by all configurations of the listener, so that a reload resets no counter.
    pub(crate) events: Arc<Events>,
    /// Shared in the same way.
    pub(crate) pending: Arc<Pending>,
    /// `kelda.authentication.pending.max`.
    pub(crate) pending_max: usize,
    /// The settings that the listener was opened with.
    pub(super) settings: Arc<Settings>,
}

/// The SASL configuration of a listener.
pub(crate) struct Sasl {
    pub(super) server: kelda_sasl::ServerConfig,
    /// `connections.max.reauth.ms`, for the mechanisms that have a limit.
    pub(super) max_reauth_ms: BTreeMap<Mechanism, i64>,
    /// `sasl.server.max.receive.size`.
    pub(crate) frame_bytes_max: usize,
    /// The time for one exchange: `kelda.authentication.timeout.ms`.
    pub(super) timeout: Duration,
    pub(super) built_from: BTreeMap<String, String>,
}

impl ListenerSecurity {
    pub(super) fn plaintext(endpoint: &Listener) -> Self {
        Self {
            endpoint: endpoint.clone(),
            tls: None,
            sasl: None,
            failure_delay: Duration::ZERO,
            timeout: Duration::ZERO,
            events: Arc::new(Events::new(endpoint)),
            pending: Arc::default(),
            pending_max: 0,
            settings: Arc::default(),
        }
    }

    /// Reads the settings and their files, and reuses the parts of `old` that have not changed.
    pub(super) fn build(
        endpoint: &Listener,
        sources: Sources<'_>,
        old: Option<&Self>,
    ) -> Result<Self, String> {
        let (name, protocol) = (&endpoint.name, endpoint.security_protocol);
        let old = old.filter(|old| old.endpoint.security_protocol == protocol);
        if protocol != SecurityProtocol::Plaintext {
            sources.stores.check_honoured(name)?;
        }
        let tls = || {
            let settings = sources.tls(name, protocol)?;
            match old.and_then(Self::tls) {
                Some(old) if old.fingerprint() == settings.fingerprint() => Ok(old.clone()),
                _ => kelda_tls::Server::new(&settings).map_err(|error| error.to_string()),
            }
        };
        let sasl = || match old.and_then(|old| old.sasl.as_ref()) {
            Some(old) if old.built_from == sources.sasl(name) => Ok(Arc::clone(old)),
            _ => Sasl::build(name, sources).map(Arc::new),
        };
        let millis =
            |name| Duration::from_millis(u64::try_from(sources.settings.int(name)).unwrap_or(0));
        Ok(Self {
            endpoint: endpoint.clone(),
            tls: protocol.uses_tls().then(tls).transpose()?,
            sasl: protocol.uses_sasl().then(sasl).transpose()?,
            failure_delay: millis("connection.failed.authentication.delay.ms"),
            timeout: millis("kelda.authentication.timeout.ms"),
            pending: old.map(|old| Arc::clone(&old.pending)).unwrap_or_default(),
            pending_max: usize::try_from(sources.settings.int("kelda.authentication.pending.max"))
                .unwrap_or(1),
            settings: Arc::clone(sources.settings),
            events: old
                .map_or_else(|| Arc::new(Events::new(endpoint)), |it| Arc::clone(&it.events)),
        })
    }

    pub(crate) fn tls(&self) -> Option<&kelda_tls::Server> {
        self.tls.as_ref()
    }

    pub(crate) fn protocol(&self) -> SecurityProtocol {
        self.endpoint.security_protocol
    }

    /// Logs the warnings of the parts that differ from `old`.
    pub(super) fn log_changes(&self, old: Option<&Self>) {
        let listener = &self.endpoint.name;
        let old_tls = old.and_then(Self::tls).map(kelda_tls::Server::fingerprint);
        let tls = self.tls().filter(|tls| Some(tls.fingerprint()) != old_tls);
        let old_sasl = old.and_then(|old| old.sasl.as_ref());
        let sasl = self.sasl.iter().find(|new| !old_sasl.is_some_and(|old| Arc::ptr_eq(old, new)));
        let warnings = tls.iter().flat_map(|tls| tls.warnings());
        for warning in warnings.chain(sasl.iter().flat_map(|sasl| sasl.server.warnings())) {
            tracing::warn!(%listener, "{warning}");
        }
        if let Some(own) = tls.and_then(|tls| tls.certificates().first())
            && old_tls.is_some()
        {
            let (subject, serial) = (&own.subject, &own.serial);
            tracing::info!(%listener, %subject, %serial, "reloaded TLS certificates");
            audit::record(
                "certificates_reloaded",
                || serde_json::json!({ "listener": listener, "subject": subject, "serial": serial }),
            );
        }
    }
}

impl Sasl {
    pub(super) fn build(listener: &str, sources: Sources<'_>) -> Result<Self, String> {
        let settings = sources.settings;
        let server = kelda_sasl::ServerConfig::new(listener, &|it| sources.get(it), sources.jaas)
            .map_err(|error| error.to_string())?;
        let max_reauth_ms = server.mechanisms().into_iter().filter_map(|mechanism| {
            let own = format!("{}.{MAX_REAUTH}", mechanism.name().to_ascii_lowercase());
            let value = settings.explicit_value(&prefixed(listener, &own));
            let value = value.or_else(|| settings.of_listener(listener, MAX_REAUTH))?;
            Some((mechanism, value.trim().parse().ok().filter(|ms| *ms > 0)?))
        });
        const SIZE: &str = "sasl.server.max.receive.size";
        let size = settings.of_listener(listener, SIZE).unwrap_or_else(|| settings.text(SIZE));
        Ok(Self {
            max_reauth_ms: max_reauth_ms.collect(),
            frame_bytes_max: size.trim().parse().map_err(|_| format!("{SIZE} is negative"))?,
            server,
            timeout: Duration::from_millis(
                settings.int("kelda.authentication.timeout.ms").unsigned_abs(),
            ),
            built_from: sources.sasl(listener),
        })
    }
}
