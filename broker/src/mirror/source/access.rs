//! The file with a source's addresses and credentials. No request can name or change it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use kelda_client::Security;
use kelda_client::client::bootstrap_servers;
use kelda_client::properties::{ignored_by_mirror, is_server_list, misspelled};
use kelda_config::properties::Property;
use storage::disk::{FileSystem, OpenMode};

use super::{Address, Source};
use crate::core::shared::Shared;
use crate::mirror::halt::{Failure, Subject};
use crate::runtime::lock;
use crate::security::dialer::Dialer;

const FILE_BYTES_MAX: usize = 1 << 20;
/// The client id by which the source's quotas and logs know a mirror, unless its file has another.
const CLIENT_ID: &str = "kelda-mirror";
/// Every request repeats the id, and a connection sends many before it reads.
const CLIENT_ID_BYTES_MAX: usize = 255;

type Properties = BTreeMap<String, String>;

pub(super) struct Access {
    pub(super) properties: Properties,
    /// The lines of the file, before references are replaced.
    entries: Vec<Property>,
    /// The properties that the connections use.
    used: BTreeSet<String>,
    pub(super) bootstrap: Vec<Address>,
    pub(super) dialer: Arc<Dialer>,
}

impl Access {
    fn warnings(&self, copies_schemas: bool) -> Vec<String> {
        let mut warnings = ignored_by_mirror(&self.entries, &self.used, copies_schemas);
        let credentials = self.dialer.credentials().unwrap_or_default();
        // The others are about certificates, of which a copy of the system's store has hundreds.
        let of_tls = credentials.tls.iter().flat_map(|it| it.warnings());
        warnings.extend(of_tls.filter(|it| it.starts_with("ssl.")).cloned());
        warnings
    }
}

impl Source {
    /// What the file has that the mirror does not use.
    pub(in crate::mirror) fn warnings(&self, copies_schemas: bool) -> Vec<String> {
        let access = lock(&self.access).clone();
        let all = access.iter().flat_map(|it| it.warnings(copies_schemas));
        all.map(|warning| format!("{}.properties: {warning}", self.name)).collect()
    }

    /// Why this broker would serve anyone what the source serves only after a login, if it would.
    pub(in crate::mirror) fn missing_login(&self, shared: &Shared) -> Option<String> {
        let credentials = lock(&self.access).as_ref()?.dialer.credentials().ok()?;
        let has_key = |it: &kelda_tls::Client| it.config().client_auth_cert_resolver.has_certs();
        let logs_in = credentials.sasl.is_some() || credentials.tls.as_ref().is_some_and(has_key);
        let name = &shared.security.anonymous_listener().filter(|_| logs_in)?.endpoint.name;
        Some(format!("the mirror logs in to the source, but listener {name} here needs no login"))
    }

    /// Reads the file again, with the key stores that it names. Returns whether anything changed.
    /// New connections keep the last valid content.
    pub(in crate::mirror) async fn reload(&self, shared: &Shared) -> Result<bool, Failure> {
        let dir =
            shared.config.settings.explicit_value("kelda.mirror.dir").filter(|it| !it.is_empty());
        let dir = dir.ok_or(Failure::NoDirectory)?;
        let path = Path::new(dir).join(format!("{}.properties", self.name));
        let (fs, old, name) =
            (Arc::clone(&shared.fs), lock(&self.access).clone(), self.name.clone());
        let load = move || {
            load(&*fs, &path, &name, old).map_err(|error| error.of(Subject::File(path.into())))
        };
        let new = shared.pool.call(load).await.or(Err(Failure::Stopping))??;
        Ok(new.map(|new| lock(&self.access).replace(Arc::new(new))).is_some())
    }
}

fn invalid(reason: impl std::fmt::Display) -> Failure {
    Failure::File(reason.to_string())
}

/// `None` if `old` is still current. Blocks.
fn load(
    fs: &dyn FileSystem,
    path: &Path,
    name: &str,
    old: Option<Arc<Access>>,
) -> Result<Option<Access>, Failure> {
    let (entries, properties) = read(fs, path)?;
    let settings = Security::tls_settings(&properties).map_err(invalid)?;
    let is_current = |old: Arc<Access>| {
        let known =
            old.dialer.credentials().ok().and_then(|it| Some(it.tls.as_ref()?.fingerprint()));
        old.properties == properties && known == settings.as_ref().map(|it| it.fingerprint())
    };
    if old.is_some_and(is_current) {
        return Ok(None);
    }
    let explained = |error: &dyn std::fmt::Display| match misspelled(&properties) {
        Some(warning) => invalid(format!("{error} ({warning})")),
        None => invalid(error),
    };
    let (security, used) = Security::with_used_names(&properties).map_err(|it| explained(&it))?;
    let tls = settings.as_ref().map(kelda_tls::Client::new).transpose().map_err(invalid)?;
    let servers = properties.get("bootstrap.servers").filter(|it| is_server_list(it));
    let bootstrap = bootstrap_servers(servers.map_or("", String::as_str)).map(|server| {
        let (host, port) = server.rsplit_once(':')?;
        Some(Address { host: host.into(), port: port.parse().ok()? })
    });
    let bootstrap = bootstrap.collect::<Option<Vec<_>>>().filter(|it| !it.is_empty());
    let bootstrap = bootstrap
        .ok_or_else(|| explained(&"bootstrap.servers must be set to a list of HOST:PORT"))?;
    let client_id =
        security.client_id().map(str::trim).filter(|it| !it.is_empty()).unwrap_or(CLIENT_ID);
    if client_id.len() > CLIENT_ID_BYTES_MAX {
        return Err(invalid(format!("client.id is longer than {CLIENT_ID_BYTES_MAX} bytes")));
    }
    let (protocol, sasl) = (security.protocol(), security.sasl().cloned());
    let dialer = Dialer::to_mirror_source((name, client_id), protocol, tls, sasl);
    Ok(Some(Access { properties, entries, used, bootstrap, dialer: Arc::new(dialer) }))
}

fn read(fs: &dyn FileSystem, path: &Path) -> Result<(Vec<Property>, Properties), Failure> {
    // The entries of a mounted Secret are symbolic links, which `open` does not follow.
    let file = fs.open(&fs.resolve(path), OpenMode::Read).map_err(invalid)?;
    let size = file.size().map_err(invalid)?;
    let size = usize::try_from(size).ok().filter(|size| *size <= FILE_BYTES_MAX);
    let mut bytes = vec![0; size.ok_or_else(|| invalid("the file is larger than 1 MiB"))?];
    let count = file.read_at(&mut bytes, 0).map_err(invalid)?;
    let parsed = kelda_config::properties::parse(&bytes[..count])
        .map_err(|bad| invalid(format!("line {} has a malformed \\u escape", bad.line)))?;
    let properties = parsed.iter().map(|it| (it.name.clone(), it.value.clone())).collect();
    let environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let expanded = kelda_config::expand_client_properties(&properties, &environment.collect());
    Ok((parsed, expanded.map_err(invalid)?))
}
