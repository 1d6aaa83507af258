//! The URL of a store. Errors never quote it, because a mistaken URL may hold a secret.

use percent_encoding::percent_decode_str;

use crate::backend::is_valid_prefix;

pub(super) const URL: &str = "kelda.remote.storage.url";
const CLASS_PACKAGE: &str = "io.aiven.kafka.tieredstorage.storage.";

/// A kind of store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Directory,
    S3,
    Gcs,
    Azure,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Directory, Self::S3, Self::Gcs, Self::Azure];

    pub(super) fn scheme(self) -> &'static str {
        match self {
            Self::Directory => "file",
            Self::S3 => "s3",
            Self::Gcs => "gs",
            Self::Azure => "az",
        }
    }

    fn class(self) -> &'static str {
        match self {
            Self::Directory => "filesystem.FileSystemStorage",
            Self::S3 => "s3.S3Storage",
            Self::Gcs => "gcs.GcsStorage",
            Self::Azure => "azure.AzureBlobStorage",
        }
    }

    /// The plugin's setting for the root, bucket or container.
    pub(super) fn name_setting(self) -> &'static str {
        match self {
            Self::Directory => "storage.root",
            Self::S3 => "storage.s3.bucket.name",
            Self::Gcs => "storage.gcs.bucket.name",
            Self::Azure => "storage.azure.container.name",
        }
    }

    /// The setting for the storage class or access tier. The plugin has only that of S3.
    pub(super) fn storage_class_setting(self) -> &'static str {
        match self {
            Self::Directory | Self::S3 => "storage.s3.storage.class",
            Self::Gcs => "storage.gcs.storage.class",
            Self::Azure => "storage.azure.access.tier",
        }
    }

    /// Whether an object of a storage class must be restored before it can be read.
    pub(crate) fn is_offline_class(self, class: &str) -> bool {
        let offline: &[&str] = match self {
            Self::S3 => &["GLACIER", "DEEP_ARCHIVE"],
            Self::Azure => &["Archive"],
            Self::Directory | Self::Gcs => &[],
        };
        offline.iter().any(|it| it.eq_ignore_ascii_case(class))
    }

    pub(super) fn of_class(name: &str) -> Result<Self, String> {
        let class = name.strip_prefix(CLASS_PACKAGE);
        Self::ALL.into_iter().find(|kind| class == Some(kind.class())).ok_or_else(|| {
            let classes = Self::ALL.map(Self::class).join(", ");
            format!("must be {CLASS_PACKAGE} followed by one of {classes}")
        })
    }
}

/// The checksum that each upload carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Checksum {
    None,
    Md5,
    Crc64Nvme,
    Sha256,
}

impl Checksum {
    fn parse(kind: Kind, name: &str) -> Result<Self, &'static str> {
        match (name, kind) {
            ("none", _) => Ok(Self::None),
            ("md5", _) => Ok(Self::Md5),
            ("crc64nvme", Kind::S3) => Ok(Self::Crc64Nvme),
            ("sha256", Kind::S3) => Ok(Self::Sha256),
            _ => Err("the checksum must be md5 or none, or for S3 also crc64nvme or sha256"),
        }
    }
}

#[derive(Debug)]
pub(super) struct Url {
    pub(super) kind: Kind,
    /// The root directory, bucket or container.
    pub(super) name: String,
    pub(super) prefix: String,
    pub(super) endpoint: Option<String>,
    pub(super) region: Option<String>,
    pub(super) account: Option<String>,
    pub(super) checksum: Option<Checksum>,
}

impl Url {
    pub(super) fn new(kind: Kind, name: String) -> Result<Self, &'static str> {
        if kind != Kind::Directory && !is_name(&name) {
            return Err("the bucket's name must consist of letters, digits, '.', '-' and '_'");
        }
        let (prefix, endpoint, region, account, checksum) = Default::default();
        Ok(Self { kind, name, prefix, endpoint, region, account, checksum })
    }

    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let kind = Kind::ALL.into_iter().find(|kind| scheme.eq_ignore_ascii_case(kind.scheme()));
        let kind = kind.ok_or("must start with s3://, gs://, az:// or file://")?;
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let mut url = if kind == Kind::Directory {
            if !path.starts_with('/') {
                return Err("a directory needs an absolute path, as in file:///var/lib/tiered");
            }
            Self::new(kind, decoded(path)?)?
        } else {
            let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
            if name.contains([':', '@']) {
                return Err("must have a bucket in place of a host, and no credentials; \
                            name a server with ?endpoint=");
            }
            let mut prefix = decoded(prefix)?;
            if !prefix.is_empty() && !prefix.ends_with('/') {
                prefix.push('/');
            }
            if !is_valid_prefix(&prefix) {
                return Err("the path must not contain //, /./ or /../");
            }
            Self { prefix, ..Self::new(kind, name.to_owned())? }
        };
        for parameter in query.split('&').filter(|it| !it.is_empty()) {
            let (field, value) = match (kind, parameter.split_once('=')) {
                (Kind::Directory, _) => return Err("a directory takes no parameters"),
                (_, Some(("endpoint", value))) => (&mut url.endpoint, value),
                (_, Some(("checksum", value))) => {
                    url.checksum = Some(Checksum::parse(kind, value)?);
                    continue;
                }
                (Kind::S3, Some(("region", value))) => (&mut url.region, value),
                (Kind::Azure, Some(("account", value))) => (&mut url.account, value),
                _ => {
                    return Err(
                        "the only parameters are endpoint, checksum, region (S3) and account (Azure)",
                    );
                }
            };
            *field = Some(decoded(value)?);
        }
        Ok(url)
    }
}

/// Whether `text` is safe as a part of a host name or a path.
pub(super) fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}

fn decoded(text: &str) -> Result<String, &'static str> {
    Ok(percent_decode_str(text).decode_utf8().map_err(|_| "is not UTF-8")?.into_owned())
}
