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
use object_store::azure::{AzureCredential, split_sas};
use object_store::gcp::{GcpCredential, GcpCredentialProvider};

use crate::{Error, ErrorKind, lock};

const RELOAD_AFTER: Duration = Duration::from_secs(1);
const MAX_FILE_BYTES: u64 = 1 << 20;
const NO_CREDENTIALS: &str = "it holds no credentials";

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

type Parse<T> = Arc<dyn Fn(&str) -> Option<T> + Send + Sync>;

/// The last valid content of a file.
pub(super) struct Reloading<T> {
    path: PathBuf,
    parse: Parse<T>,
    current: Mutex<Current<T>>,
}

struct Current<T> {
    read_at: Instant,
    /// What the last read returned, valid or not. `None` if the read failed.
    text: Option<String>,
    value: Arc<T>,
}

impl<T> Reloading<T> {
    /// `parse` may block. It runs again only after the file has changed.
    pub(super) fn new(
        path: &Path,
        parse: impl Fn(&str) -> Option<T> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let text = read(path)?;
        let first = parse(&text).ok_or_else(|| unusable(path, NO_CREDENTIALS))?;
        let current = Current { read_at: Instant::now(), text: Some(text), value: Arc::new(first) };
        Ok(Self { path: path.to_owned(), parse: Arc::new(parse), current: Mutex::new(current) })
    }
}

#[async_trait]
impl<T: Send + Sync + 'static> CredentialProvider for Reloading<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let known = {
            let mut current = lock(&self.current);
            if current.read_at.elapsed() < RELOAD_AFTER {
                return Ok(current.value.clone());
            }
            current.read_at = Instant::now();
            current.text.clone()
        };
        let (path, parse) = (self.path.clone(), self.parse.clone());
        let reload = move || match read(&path) {
            text if text.as_ref().ok() == known.as_ref() => None,
            Ok(text) => {
                let value = parse(&text).ok_or_else(|| unusable(&path, NO_CREDENTIALS));
                Some((Some(text), value))
            }
            Err(error) => Some((None, Err(error))),
        };
        let change = tokio::task::spawn_blocking(reload).await;
        let mut current = lock(&self.current);
        if let Ok(Some((text, value))) = change {
            current.text = text;
            match value {
                Ok(value) => current.value = Arc::new(value),
                Err(error) => tracing::warn!(%error, "kept the previous credentials"),
            }
        }
        Ok(current.value.clone())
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

/// The tokens of the key that a file holds at the time of a request.
#[derive(Debug)]
pub(super) struct GcsFile(pub(super) Reloading<GcpCredentialProvider>);

#[async_trait]
impl CredentialProvider for GcsFile {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        self.0.get_credential().await?.get_credential().await
    }
}

/// Parses a shared access signature, with or without its leading `?`.
pub(super) fn azure_sas(text: &str) -> Option<AzureCredential> {
    let pairs = split_sas(text.trim()).ok()?;
    let is_signed = pairs.iter().any(|(name, value)| name == "sig" && !value.is_empty());
    is_signed.then_some(AzureCredential::SASToken(pairs))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_missing_or_invalid_file_keeps_the_previous_credentials() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        std::fs::write(&path, "sv=1").unwrap();
        assert!(Reloading::new(&path, azure_sas).is_err());
        std::fs::write(&path, "sig=a").unwrap();
        let reloading = Reloading::new(&path, azure_sas).unwrap();
        for (content, expected) in [
            (Some(""), "a"),
            (Some("sv=1&sig="), "a"),
            (Some("sig=b"), "b"),
            (None, "b"),
            (Some("text"), "b"),
            (Some("sig=a"), "a"),
        ] {
            match content {
                Some(text) => std::fs::write(&path, text).unwrap(),
                None => std::fs::remove_file(&path).unwrap(),
            }
            lock(&reloading.current).read_at -= RELOAD_AFTER;
            let expected = AzureCredential::SASToken(vec![("sig".into(), expected.into())]);
            assert_eq!(*reloading.get_credential().await.unwrap(), expected, "{content:?}");
        }
    }
}
