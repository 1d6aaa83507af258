//! The HTTP connections: whom they trust, and how long they wait.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kelda_tls::rustls::ClientConfig;
use kelda_tls::rustls::pki_types::CertificateDer;
use kelda_tls::rustls::pki_types::pem::PemObject;
use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use crate::config::{AwsCredentials, Bucket, CA_BUNDLE, Service};
use crate::{Error, ErrorKind};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one attempt may take.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(120);
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the HTTP clients of a bucket. The library's own would reject a self-signed certificate.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    /// `None` accepts any certificate.
    tls: Option<ClientConfig>,
    attempt_timeout: Duration,
    silence_timeout: Option<Duration>,
}

impl Transport {
    /// Reads the trusted certificates.
    pub(super) fn new(bucket: &Bucket) -> Result<Self, Error> {
        let s3 = if let Service::S3(s3) = &bucket.service { Some(s3) } else { None };
        let timeout = s3.and_then(|s3| s3.attempt_timeout.or(s3.call_timeout));
        let tls = if s3.is_none_or(|s3| s3.checks_certificate) {
            // A service that issues credentials can use TLS although the store does not.
            let has_keys =
                s3.is_some_and(|s3| !matches!(s3.credentials, AwsCredentials::Environment(_)));
            let trusted = if bucket.is_plain() && has_keys {
                Vec::new()
            } else {
                trusted(s3.and_then(|s3| s3.ca_bundle.as_deref()), !bucket.is_plain())?
            };
            Some(client_config(trusted)?)
        } else {
            None
        };
        Ok(Self { tls, attempt_timeout: timeout.unwrap_or(ATTEMPT_TIMEOUT), silence_timeout: None })
    }

    /// For requests to the services that issue credentials.
    pub(super) fn for_credentials() -> Result<Self, Error> {
        let tls = Some(client_config(trusted(None, false)?)?);
        Ok(Self { tls, attempt_timeout: CREDENTIALS_TIMEOUT, silence_timeout: None })
    }

    /// The same, with a limit for the time in which a request receives nothing.
    pub(super) fn with_silence_timeout(&self, timeout: Duration) -> Self {
        Self { silence_timeout: Some(timeout), ..self.clone() }
    }
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        let mut builder = reqwest::Client::builder()
            .user_agent(concat!("kelda/", env!("CARGO_PKG_VERSION")))
            .https_only(allows_http.as_deref() != Some("true"))
            .http1_only()
            .dns_resolver(Arc::new(Rotating::default()))
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(self.attempt_timeout);
        if let Some(timeout) = self.silence_timeout {
            builder = builder.read_timeout(timeout);
        }
        builder = match &self.tls {
            Some(config) => builder.tls_backend_preconfigured(config.clone()),
            None => builder.danger_accept_invalid_certs(true),
        };
        let failed =
            |error| object_store::Error::Generic { store: "HTTP", source: Box::new(error) };
        builder.build().map(HttpClient::new).map_err(failed)
    }
}

fn client_config(trusted: Vec<CertificateDer<'static>>) -> Result<ClientConfig, Error> {
    kelda_tls::client_config(trusted)
        .map_err(|error| Error::new(ErrorKind::Invalid, "", format!("cannot set up TLS: {error}")))
}

/// The certificates of `SSL_CERT_FILE` and `SSL_CERT_DIR` or else the system's, and the bundle's.
fn trusted(
    bundle: Option<&Path>,
    is_required: bool,
) -> Result<Vec<CertificateDer<'static>>, Error> {
    let system = rustls_native_certs::load_native_certs();
    let mut trusted = system.certs;
    if let Some(path) = bundle {
        let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
        let path = path.display();
        let own: Vec<_> = read
            .map_err(|error| Error::setting(CA_BUNDLE, format!("cannot read {path}: {error}")))?;
        if own.is_empty() {
            return Err(Error::setting(CA_BUNDLE, format!("{path} holds no PEM certificate")));
        }
        trusted.extend(own);
    }
    if trusted.is_empty() && is_required {
        let cause = system.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
        let detail = format!(
            "found no trusted certificate for the object store{cause}: install the system's CA \
             certificates, or name a PEM file in SSL_CERT_FILE"
        );
        return Err(Error::new(ErrorKind::Invalid, "", detail));
    }
    for error in system.errors {
        tracing::warn!(%error, "failed to load some trusted certificates for the object store");
    }
    Ok(trusted)
}

/// Spreads the connections over the addresses of a host.
#[derive(Default)]
struct Rotating(AtomicUsize);

impl Resolve for Rotating {
    fn resolve(&self, name: Name) -> Resolving {
        let turn = self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            let mut addresses: Vec<_> =
                tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            let first = turn.checked_rem(addresses.len()).unwrap_or(0);
            addresses.rotate_left(first);
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
