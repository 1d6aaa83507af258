//! The credentials of the S3 client, for signing requests to other services of AWS.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use object_store::{BackoffConfig, RetryConfig, StaticCredentialProvider};

use super::clients::with_aws_credentials;
use super::credentials::{self, Reloading};
use super::failure::status;
use super::transport::Transport;
use crate::config::{AwsCredentials, aws_role_variables, aws_variable_keys};
use crate::{Error, ErrorKind};

/// A request for a role's keys starts no new attempt after this time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Where to look for credentials.
#[derive(Clone, Debug)]
pub struct AwsOptions {
    /// A profile of the shared credentials file. It excludes every other source.
    pub profile: Option<String>,
    /// Whether the role of the machine or pod may be used, which asks a metadata service or STS.
    pub may_ask: bool,
    /// How often a request for a role's keys is repeated.
    pub retries: u8,
    /// The longest pause between those requests.
    pub max_backoff: Duration,
}

impl Default for AwsOptions {
    fn default() -> Self {
        Self { profile: None, may_ask: false, retries: 3, max_backoff: Duration::from_secs(2) }
    }
}

/// A source of keys, which may change: a file is read again, and a role's keys are renewed.
pub struct AwsIdentity(AwsCredentialProvider);

/// The keys for one signature.
pub struct AwsKeys(Arc<AwsCredential>);

impl AwsKeys {
    /// The access key id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.0.key_id
    }

    /// The secret access key.
    #[must_use]
    pub fn secret(&self) -> &str {
        &self.0.secret_key
    }

    /// The session token of temporary keys.
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        self.0.token.as_deref()
    }
}

impl AwsIdentity {
    /// Takes the first of: the profile in `options`, the keys in the variables, a web identity, the
    /// profile `AWS_PROFILE` or `default`, and the role of the container or machine. Returns `None`
    /// if there is none. Reads files, but does not use the network.
    ///
    /// # Errors
    /// The source that applies is incomplete.
    pub fn find(options: &AwsOptions, variable: Variables<'_>) -> Result<Option<Self>, Error> {
        let variable =
            &|name: &str| variable(name).map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
        let file = variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
        let file = file.or_else(|| Some(Path::new(&variable("HOME")?).join(".aws/credentials")));
        if let Some(profile) = &options.profile {
            return Self::of_profile(file.as_deref(), profile).map(Some);
        }
        if let Some(AwsCredentials::Keys { id, secret, token }) = aws_variable_keys(variable)? {
            let keys =
                AwsCredential { key_id: id.0, secret_key: secret.0, token: token.map(|it| it.0) };
            return Ok(Some(Self(Arc::new(StaticCredentialProvider::new(keys)))));
        }
        let has_default = || {
            let text = file.as_deref().and_then(|it| credentials::read(it).ok());
            text.is_some_and(|it| !section(&it, "default").is_empty())
        };
        // The pod's role is meant even if it may not be used, so no profile stands in for it.
        if variable("AWS_WEB_IDENTITY_TOKEN_FILE").is_none()
            && let Some(profile) =
                variable("AWS_PROFILE").or_else(|| has_default().then(|| "default".to_owned()))
        {
            return Self::of_profile(file.as_deref(), &profile).map(Some);
        }
        options.may_ask.then(|| Self::of_role(options, variable)).transpose()
    }

    fn of_profile(file: Option<&Path>, profile: &str) -> Result<Self, Error> {
        let file =
            file.ok_or_else(|| invalid("a profile needs AWS_SHARED_CREDENTIALS_FILE or HOME"))?;
        let profile = profile.to_owned();
        let parse = move |text: &str| {
            let lines = section(text, &profile);
            // The keys beside a role belong to another identity than the profile's.
            let has_role = lines.lines().any(|it| it.starts_with("role_arn"));
            credentials::aws_keys(&lines).filter(|_| !has_role)
        };
        if parse(&credentials::read(file)?).is_none() {
            return Err(invalid(format!(
                "the profile is not in {}, or lacks aws_access_key_id and aws_secret_access_key; \
                 role_arn, credential_process and SSO are not supported",
                file.display()
            )));
        }
        Ok(Self(Arc::new(Reloading::new(file, parse)?)))
    }

    /// The library builds its providers only for a client, which sends no request here.
    fn of_role(options: &AwsOptions, variable: Variables<'_>) -> Result<Self, Error> {
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        let init_backoff = Duration::from_millis(50);
        let max_backoff = options.max_backoff.max(init_backoff);
        let builder = AmazonS3Builder::new()
            .with_bucket_name("unused")
            .with_region(region.as_deref().unwrap_or("us-east-1"))
            .with_http_connector(Transport::for_credentials()?)
            .with_retry(RetryConfig {
                backoff: BackoffConfig { init_backoff, max_backoff, base: 2.0 },
                max_retries: options.retries.into(),
                retry_timeout: RETRY_TIMEOUT,
            });
        let client = with_aws_credentials(builder, &aws_role_variables(variable))?.build();
        let client = client.map_err(|_| invalid("the AWS_* variables of the role are invalid"))?;
        Ok(Self(Arc::clone(client.credentials())))
    }

    /// The current keys. This blocks, and must not be called from asynchronous code.
    ///
    /// # Errors
    /// The service that issues a role's keys does not respond, or refuses.
    pub fn keys(&self) -> Result<AwsKeys, Error> {
        let failed = |cause: String| {
            let detail = format!("cannot get the keys of this machine's or pod's role: {cause}");
            Error::new(ErrorKind::Unavailable, "", detail)
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| failed(error.to_string()))?;
        // The library's text can hold a token, in a URL or in a response.
        runtime.block_on(self.0.get_credential()).map(AwsKeys).map_err(|error| {
            failed(match status(&error.to_string()) {
                Some(status) => format!("the service responded with HTTP {status}"),
                None => "the service does not respond, or a token file cannot be read".to_owned(),
            })
        })
    }
}

impl fmt::Debug for AwsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AwsIdentity")
    }
}

impl fmt::Debug for AwsKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AwsKeys")
    }
}

fn invalid(detail: impl Into<String>) -> Error {
    Error::new(ErrorKind::Invalid, "", detail)
}

/// The lines of one profile of a shared credentials file.
fn section(text: &str, profile: &str) -> String {
    let mut is_inside = false;
    let lines = text.lines().map(str::trim).filter(|line| {
        let Some(header) = line.strip_prefix('[') else { return is_inside };
        is_inside = header.split(']').next().is_some_and(|name| name.trim() == profile);
        false
    });
    Vec::from_iter(lines).join("\n")
}
