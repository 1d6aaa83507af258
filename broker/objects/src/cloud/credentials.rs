//! Credentials in files, which another program may rotate.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use object_store::gcp::GcpCredential;

use crate::{Error, ErrorKind, lock};

const RELOAD_AFTER: Duration = Duration::from_secs(1);
const MAX_FILE_BYTES: u64 = 1 << 20;

pub(super) fn read(path: &Path) -> Result<String, Error> {
    let mut text = String::new();
    match File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_string(&mut text)) {
        Ok(_) => Ok(text),
        Err(error) => Err(unusable(path, error)),
    }
}

fn unusable(path: &Path, why: impl fmt::Display) -> Error {
    let path = path.to_string_lossy();
    // The content of a key file is sometimes put where its path belongs.
    let shown = if path.contains(['{', '=', '\n']) { "[hidden]" } else { &path };
    Error::new(ErrorKind::Invalid, "", format!("cannot use the credentials file {shown}: {why}"))
}

/// The last valid content of a file.
pub(super) struct Reloading<T> {
    path: PathBuf,
    parse: fn(&str) -> Option<T>,
    current: Mutex<(Instant, Arc<T>)>,
}

impl<T> Reloading<T> {
    pub(super) fn new(path: &Path, parse: fn(&str) -> Option<T>) -> Result<Self, Error> {
        let first = parse(&read(path)?).ok_or_else(|| unusable(path, "it holds no credentials"))?;
        let current = Mutex::new((Instant::now(), Arc::new(first)));
        Ok(Self { path: path.to_owned(), parse, current })
    }
}

#[async_trait]
impl<T: Send + Sync + 'static> CredentialProvider for Reloading<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        {
            let mut current = lock(&self.current);
            if current.0.elapsed() < RELOAD_AFTER {
                return Ok(current.1.clone());
            }
            current.0 = Instant::now();
        }
        let (path, parse) = (self.path.clone(), self.parse);
        let loaded = tokio::task::spawn_blocking(move || parse(&read(&path).ok()?)).await;
        let mut current = lock(&self.current);
        if let Ok(Some(loaded)) = loaded {
            current.1 = Arc::new(loaded);
        }
        Ok(current.1.clone())
    }
}

impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reloading").field(&self.path).finish()
    }
}

/// Parses lines such as `aws.access.key.id=...`, whose names may have a prefix.
pub(super) fn aws_keys(text: &str) -> Option<AwsCredential> {
    let field = |suffix: &str| {
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', '!']));
        let mut pairs = lines.filter_map(|line| line.split_once('='));
        let value = pairs.rfind(|(name, _)| name.trim().replace('_', ".").ends_with(suffix))?.1;
        // Java escapes the `=` that pads a token.
        let value = value.trim().replace('\\', "");
        (!value.is_empty() && !value.contains(char::is_control)).then_some(value)
    };
    Some(AwsCredential {
        key_id: field("aws.access.key.id")?,
        secret_key: field("aws.secret.access.key")?,
        token: field("aws.session.token"),
    })
}

/// The kinds of JSON credentials for GCS.
pub(super) enum GcsKey {
    ServiceAccount,
    User,
    Token(String),
}

impl GcsKey {
    pub(super) fn parse(json: &str) -> Option<Self> {
        let json: serde_json::Value = serde_json::from_str(json).ok()?;
        if let Some(token) = json["access_token"].as_str() {
            (!token.contains(char::is_control)).then(|| Self::Token(token.to_owned()))
        } else if json["private_key"].is_string() {
            Some(Self::ServiceAccount)
        } else {
            (json["type"] == "authorized_user").then_some(Self::User)
        }
    }
}

pub(super) fn gcs_token(json: &str) -> Option<GcpCredential> {
    match GcsKey::parse(json)? {
        GcsKey::Token(bearer) => Some(GcpCredential { bearer }),
        GcsKey::ServiceAccount | GcsKey::User => None,
    }
}
