//! Reads the files that the settings name once, so that a fingerprint describes what was loaded.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::{env, fmt};

use aws_lc_rs::digest::{Context, SHA256};
use zeroize::Zeroizing;

use crate::settings::{Content, Source};
use crate::{Error, Settings, repeatable_path};

const MAX_BYTES: u64 = 16 << 20;

/// Where Linux distributions and macOS keep their CA certificates.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// A hash of TLS settings and the content of their files.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint([u8; 32]);

impl fmt::Debug for Fingerprint {
    // The hash covers passwords, so printing it would allow offline guessing.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fingerprint(..)")
    }
}

/// The bytes of a file or of an inline value.
pub(super) struct Loaded {
    setting: &'static str,
    /// Names the source in messages.
    pub(super) origin: String,
    pub(super) bytes: Zeroizing<Vec<u8>>,
}

impl Loaded {
    pub(super) fn error(&self, reason: &str) -> Error {
        Error::new(self.setting, format!("cannot load {}: {reason}", self.origin))
    }

    fn read(source: &Source) -> Result<Self, Error> {
        let setting = source.setting;
        let mut bytes = Zeroizing::new(Vec::new());
        let origin = match &source.content {
            Content::Inline(text) => {
                bytes.extend_from_slice(text.as_bytes());
                "the inline value".to_owned()
            }
            // A key pasted into a path setting must not reach the log.
            Content::File(path) if path.to_string_lossy().contains("-----") => {
                return Err(Error::new(setting, "must be a path, but holds PEM text"));
            }
            Content::File(path) => {
                let result = if setting == "ssl.ca.location" && path.is_dir() {
                    read_directory(path, &mut bytes)
                } else {
                    read_file(path, &mut bytes)
                };
                result.map_err(|why| {
                    Error::new(setting, format!("cannot read {}: {why}", repeatable_path(path)))
                })?;
                format!("{path:?}")
            }
        };
        Ok(Self { setting, origin, bytes })
    }
}

pub(crate) struct Snapshot<'a> {
    settings: &'a Settings,
    pub(super) key: Option<Result<Loaded, Error>>,
    pub(super) chain: Option<Result<Loaded, Error>>,
    pub(super) trust: Option<Result<Loaded, Error>>,
}

impl<'a> Snapshot<'a> {
    pub(crate) fn read(settings: &'a Settings) -> Self {
        Self {
            settings,
            key: settings.key.as_ref().map(Loaded::read),
            chain: settings.chain.as_ref().map(Loaded::read),
            trust: settings.trust.as_ref().map(Loaded::read),
        }
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let mut hash = Context::new(&SHA256);
        let mut add = |bytes: &[u8]| {
            hash.update(&bytes.len().to_be_bytes());
            hash.update(bytes);
        };
        let settings = self.settings;
        add(format!("{:?}", settings.options).as_bytes());
        for password in
            [&settings.keystore_password, &settings.key_password, &settings.truststore_password]
        {
            add(super::text(password).unwrap_or_default().as_bytes());
        }
        for source in [&self.key, &self.chain, &self.trust] {
            match source {
                Some(Ok(loaded)) => add(&loaded.bytes),
                Some(Err(error)) => add(error.reason.as_bytes()),
                None => add(b"unset"),
            }
        }
        let mut bytes = [0; 32];
        bytes.copy_from_slice(hash.finish().as_ref());
        Fingerprint(bytes)
    }
}

/// The file that `SSL_CERT_FILE` names, or else the operating system's CA certificates.
pub(super) fn read_system_trust() -> Result<Loaded, Error> {
    const SETTING: &str = "ssl.truststore.location";
    let path = env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()).map(PathBuf::from);
    let path = path.or_else(|| SYSTEM_BUNDLES.iter().map(PathBuf::from).find(|it| it.is_file()));
    let path = path.ok_or_else(|| {
        Error::new(SETTING, "is not set, and the system has no CA certificates; set it")
    })?;
    Loaded::read(&Source { setting: SETTING, content: Content::File(path) })
}

fn read_file(path: &Path, bytes: &mut Vec<u8>) -> io::Result<()> {
    // Opening a FIFO would block.
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    // Growing the buffer would leave copies of a key behind.
    bytes.reserve(metadata.len().min(MAX_BYTES) as usize + 1);
    File::open(path)?.take(MAX_BYTES + 1).read_to_end(bytes)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(io::Error::other("larger than 16 MiB"));
    }
    Ok(())
}

/// Concatenates the PEM files of a CA directory.
fn read_directory(path: &Path, bytes: &mut Vec<u8>) -> io::Result<()> {
    let mut files = fs::read_dir(path)?.map(|it| Ok(it?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.is_file());
    files.sort();
    for file in files {
        bytes.push(b'\n');
        read_file(&file, bytes)?;
    }
    Ok(())
}
