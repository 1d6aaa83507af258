//! The settings of a store: one URL, or the settings of Aiven's plugin.

mod bucket;
mod source;
#[cfg(test)]
mod tests;
mod url;

use std::fmt;
use std::path::{Path, PathBuf};

use kelda_config::{Settings, tiered};

pub(crate) use self::bucket::{
    AwsCredentials, Azure, Bucket, CA_BUNDLE, GcsCredentials, S3, Secret, Service,
    aws_role_variables, aws_variable_keys,
};
use self::source::Source;
pub(crate) use self::url::{Checksum, Kind};
use self::url::{URL, Url};
use crate::backend::is_valid_prefix;
use crate::{CacheConfig, Error};

const CACHE_BYTES: &str = "kelda.remote.cache.bytes";
const MANAGER_CLASS: &str = "remote.log.storage.manager.class.name";
const AIVEN_MANAGER: &str = "io.aiven.kafka.tieredstorage.RemoteStorageManager";
const DEFAULT_CHUNK_BYTES: u64 = 4 << 20;
const DEFAULT_CACHE_BYTES: u64 = 1 << 30;

/// Where the objects are.
#[derive(Clone, Debug)]
pub(crate) enum Location {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

/// The checked settings of a store. `Display` gives its URL, and `Debug` hides its secrets.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    pub(crate) location: Location,
    pub(crate) upload_rate: Option<u64>,
    pub(crate) is_read_only: bool,
    prefix: String,
    chunk_size: u64,
    cache_directory: Option<PathBuf>,
    cache_bytes: u64,
}

impl StoreConfig {
    /// The store in a broker's settings and the process's environment; `None` if they name none.
    /// With tiered storage enabled, the default is a directory beside the first log directory.
    ///
    /// # Errors
    /// A setting is wrong or unsupported, or credentials are missing. The message names it.
    pub fn from_settings(settings: &Settings) -> Result<Option<Self>, Error> {
        Self::from_properties(|name| match tiered::is_enabled(settings) {
            true => tiered::property(settings, name),
            false => settings.explicit_value(name).map(str::to_owned),
        })
    }

    /// As [`Self::from_settings`], with a function that looks up the settings.
    ///
    /// # Errors
    /// As [`Self::from_settings`].
    pub fn from_properties(
        setting: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, Error> {
        Self::from_sources(setting, |name| std::env::var(name).ok())
    }

    /// As [`Self::from_properties`], with a function that looks up the environment variables.
    ///
    /// # Errors
    /// As [`Self::from_settings`].
    pub fn from_sources(
        setting: impl Fn(&str) -> Option<String>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, Error> {
        let source = Source::new(&setting, &variable);
        refuse_other_formats(&source)?;
        let Some(url) = resolve_url(&source)? else { return Ok(None) };
        let location = match url.kind {
            Kind::Directory => Location::Directory(url.name.into()),
            _ => Location::Bucket(Box::new(Bucket::of(&url, &source)?)),
        };
        let chunk_size = source.number("chunk.size", 1..=(1 << 30) - 1)?;
        Ok(Some(Self {
            location,
            upload_rate: source
                .number("upload.rate.limit.bytes.per.second", 1 << 20..=1_000_000_000)?,
            is_read_only: source.own_flag("kelda.remote.storage.read.only")?,
            prefix: url.prefix,
            chunk_size: chunk_size.unwrap_or(DEFAULT_CHUNK_BYTES),
            cache_directory: source.plugin("fetch.chunk.cache.path").map(PathBuf::from),
            cache_bytes: cache_bytes(&source)?,
        }))
    }

    /// A plain directory with default settings.
    #[must_use]
    pub fn directory(root: impl Into<PathBuf>) -> Self {
        Self {
            location: Location::Directory(root.into()),
            upload_rate: None,
            is_read_only: false,
            prefix: String::new(),
            chunk_size: DEFAULT_CHUNK_BYTES,
            cache_directory: None,
            cache_bytes: 0,
        }
    }

    /// What this cluster's keys start with.
    #[must_use]
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The root of a plain directory; `None` for a bucket.
    #[must_use]
    pub fn root(&self) -> Option<&Path> {
        match &self.location {
            Location::Directory(root) => Some(root),
            Location::Bucket(_) => None,
        }
    }

    /// The chunk size in bytes for new manifests: positive, and below 1 GiB.
    #[must_use]
    pub fn chunk_size(&self) -> u32 {
        self.chunk_size as u32
    }

    /// Whether `kelda.remote.storage.read.only` is set. The store itself does not refuse writes.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// The configured cache. Its file has no name, so `default_directory` can be a log directory.
    #[must_use]
    pub fn cache(&self, default_directory: &Path, memory_bytes: u64) -> CacheConfig {
        let directory = self.cache_directory.as_deref().unwrap_or(default_directory);
        CacheConfig::new(directory, self.cache_bytes, memory_bytes)
    }
}

impl fmt::Display for StoreConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Location::Directory(root) if self.prefix.is_empty() => {
                write!(f, "file://{}", root.display())
            }
            Location::Directory(root) => write!(f, "file://{}", root.join(&self.prefix).display()),
            Location::Bucket(bucket) => {
                write!(f, "{}://{}/{}", bucket.kind.scheme(), bucket.name, self.prefix)
            }
        }
    }
}

fn refuse_other_formats(source: &Source<'_>) -> Result<(), Error> {
    if source.own(MANAGER_CLASS).is_some_and(|class| class != AIVEN_MANAGER) {
        let problem = format!("Kelda loads no plugins, and has only the format of {AIVEN_MANAGER}");
        return Err(Error::setting(MANAGER_CLASS, problem));
    }
    if source.flag("encryption.enabled")? == Some(true) {
        let problem = "Kelda cannot read or write segments that the plugin encrypts; \
                       use the bucket's server-side encryption";
        return Err(source.error("encryption.enabled", problem));
    }
    if source.plugin("segment.format").is_some_and(|it| !it.eq_ignore_ascii_case("kafka")) {
        let problem = "Kelda supports only the format kafka, not iceberg";
        return Err(source.error("segment.format", problem));
    }
    Ok(())
}

/// The URL, completed or replaced by the plugin's settings. The two must not disagree.
fn resolve_url(source: &Source<'_>) -> Result<Option<Url>, Error> {
    let class = "storage.backend.class";
    let kind = source.plugin(class).map(|name| Kind::of_class(&name));
    let kind = kind.transpose().map_err(|problem| source.error(class, problem))?;
    let mut url = match (source.own(URL), kind) {
        (Some(text), _) => Url::parse(&text).map_err(|problem| Error::setting(URL, problem))?,
        (None, Some(kind)) => {
            let setting = kind.name_setting();
            let name =
                source.plugin(setting).ok_or_else(|| source.error(setting, "is required"))?;
            Url::new(kind, name).map_err(|problem| source.error(setting, problem))?
        }
        (None, None) => return Ok(None),
    };
    let disagrees = |name: &str| source.error(name, format!("disagrees with {URL}"));
    if kind.is_some_and(|kind| kind != url.kind) {
        return Err(disagrees(class));
    }
    let name = source.plugin(url.kind.name_setting());
    if name.is_some_and(|name| Path::new(&name) != Path::new(&url.name)) {
        return Err(disagrees(url.kind.name_setting()));
    }
    if let Some(prefix) = source.plugin("key.prefix") {
        if !url.prefix.is_empty() && url.prefix != prefix {
            return Err(disagrees("key.prefix"));
        } else if !is_valid_prefix(&prefix) {
            let problem = "must not start with a slash, or contain //, /./ or /../";
            return Err(source.error("key.prefix", problem));
        }
        url.prefix = prefix;
    }
    Ok(Some(url))
}

/// The cache's size on disk. The plugin's size counts only if its cache is on disk and bounded.
fn cache_bytes(source: &Source<'_>) -> Result<u64, Error> {
    if let Some(text) = source.own(CACHE_BYTES) {
        return text.parse().map_err(|_| Error::setting(CACHE_BYTES, "must be 0 or more"));
    }
    let size = "fetch.chunk.cache.size";
    let is_on_disk = source.plugin("fetch.chunk.cache.path").is_some();
    if is_on_disk
        && source.plugin(size).is_some_and(|it| it != "-1")
        && let Some(bytes) = source.number(size, 0..=i64::MAX as u64)?
    {
        return Ok(bytes);
    }
    let default = kelda_config::definition::find(CACHE_BYTES).and_then(|it| it.default);
    Ok(default.and_then(|text| text.parse().ok()).unwrap_or(DEFAULT_CACHE_BYTES))
}
