//! The file with a source's addresses and credentials. No request can name or change it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use kelda_client::Security;
use kelda_client::client::bootstrap_servers;
use storage::disk::{FileSystem, OpenMode};

use super::{Address, Source};
use crate::core::shared::Shared;
use crate::mirror::halt::{Failure, Subject};
use crate::runtime::lock;
use crate::security::dialer::Dialer;

const FILE_BYTES_MAX: usize = 1 << 20;

type Properties = BTreeMap<String, String>;

pub(super) struct Access {
    properties: Properties,
    pub(super) bootstrap: Vec<Address>,
    pub(super) dialer: Arc<Dialer>,
}

impl Source {
    /// What the file has that no connection uses.
    pub(in crate::mirror) fn warnings(&self) -> Vec<String> {
        let access = lock(&self.access).clone();
        let all = access.iter().flat_map(|it| kelda_client::properties::warnings(&it.properties));
        all.map(|warning| format!("{}.properties: {warning}", self.name)).collect()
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
    let properties = read(fs, path)?;
    let get = |name: &str| properties.get(name).cloned();
    let has_tls = get("security.protocol").is_some_and(|it| it.to_uppercase().contains("SSL"));
    let settings = has_tls.then(|| kelda_tls::Settings::from_lookup(get)).transpose();
    let settings = settings.map_err(invalid)?;
    let is_current = |old: Arc<Access>| {
        let known =
            old.dialer.credentials().ok().and_then(|it| Some(it.tls.as_ref()?.fingerprint()));
        old.properties == properties && known == settings.as_ref().map(|it| it.fingerprint())
    };
    if old.is_some_and(is_current) {
        return Ok(None);
    }
    let security = Security::from_properties(&properties).map_err(invalid)?;
    let tls = settings.as_ref().map(kelda_tls::Client::new).transpose().map_err(invalid)?;
    let servers = get("bootstrap.servers").unwrap_or_default();
    let bootstrap = bootstrap_servers(&servers).map(|server| {
        let (host, port) = server.rsplit_once(':')?;
        Some(Address { host: host.into(), port: port.parse().ok()? })
    });
    let bootstrap = bootstrap.collect::<Option<Vec<_>>>().filter(|it| !it.is_empty());
    let bootstrap =
        bootstrap.ok_or_else(|| invalid("bootstrap.servers must be a list of HOST:PORT"))?;
    let dialer = Dialer::to_mirror_source(name, security.protocol(), tls, security.sasl().cloned());
    Ok(Some(Access { properties, bootstrap, dialer: Arc::new(dialer) }))
}

fn read(fs: &dyn FileSystem, path: &Path) -> Result<Properties, Failure> {
    let file = fs.open(path, OpenMode::Read).map_err(invalid)?;
    let size = file.size().map_err(invalid)?;
    let size = usize::try_from(size).ok().filter(|size| *size <= FILE_BYTES_MAX);
    let mut bytes = vec![0; size.ok_or_else(|| invalid("the file is larger than 1 MiB"))?];
    let count = file.read_at(&mut bytes, 0).map_err(invalid)?;
    let parsed = kelda_config::properties::parse(&bytes[..count])
        .map_err(|bad| invalid(format!("line {} has a malformed \\u escape", bad.line)))?;
    let properties = parsed.into_iter().map(|it| (it.name, it.value)).collect();
    let environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    kelda_config::expand_client_properties(&properties, &environment.collect()).map_err(invalid)
}
