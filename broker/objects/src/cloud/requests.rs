//! Sees each HTTP request to a bucket: adds the checksum of an upload, and counts the request.
//!
//! The checksum is `Content-MD5`, the only one that S3, its imitations, GCS and Azure all verify. The
//! client library cannot send it, so this layer adds the header and signs the request again.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::azure::{AzureAuthorizer, AzureCredential, AzureCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::gcp::GcpCredentialProvider;

use super::transport::Transport;
use crate::lock;
use crate::traffic::{Request, Traffic};

/// Marks a put whose body is changed after its checksum was computed, to test the store.
#[derive(Clone, Copy)]
pub(super) struct Damage;

/// Marks a request whose response headers the caller wants. The library drops most of them.
#[derive(Clone, Default)]
pub(super) struct Capture(pub(super) Arc<Mutex<HeaderMap>>);

/// What signs a request whose headers have changed, or that the library did not make.
#[derive(Clone, Debug)]
pub(super) enum Signer {
    S3 { credentials: AwsCredentialProvider, region: String },
    Azure { credentials: AzureCredentialProvider, account: String },
    Token(GcpCredentialProvider),
}

impl Signer {
    pub(super) async fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        match self {
            Self::S3 { credentials, region } => {
                let credential = credentials.get_credential().await?;
                let authorizer = AwsAuthorizer::new(&credential, "s3", region);
                authorizer.with_sign_payload(false).try_authorize(request, None)
            }
            Self::Azure { credentials, account } => {
                let credential = credentials.get_credential().await?;
                if !matches!(*credential, AzureCredential::AccessKey(_)) {
                    return Ok(());
                }
                request.headers_mut().remove(AUTHORIZATION);
                AzureAuthorizer::new(&credential, account).try_authorize(request)
            }
            // A bearer token covers no header.
            Self::Token(_) if request.headers().contains_key(AUTHORIZATION) => Ok(()),
            Self::Token(tokens) => {
                let token = tokens.get_credential().await?;
                // A key with `disable_oauth` has an empty token.
                if !token.bearer.is_empty()
                    && let Ok(value) = HeaderValue::try_from(format!("Bearer {}", token.bearer))
                {
                    request.headers_mut().insert(AUTHORIZATION, value);
                }
                Ok(())
            }
        }
    }
}

/// Creates the HTTP client for the requests to a bucket.
#[derive(Debug)]
pub(super) struct Connector {
    pub(super) transport: Transport,
    /// `None` if uploads get no `Content-MD5`.
    pub(super) signer: Option<Signer>,
    pub(super) traffic: Arc<Traffic>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let (signer, traffic) = (self.signer.clone(), self.traffic.clone());
        Ok(HttpClient::new(Requests { http: self.transport.connect(options)?, signer, traffic }))
    }
}

#[derive(Debug)]
struct Requests {
    http: HttpClient,
    signer: Option<Signer>,
    traffic: Arc<Traffic>,
}

#[async_trait]
impl HttpService for Requests {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(signer) = self.signer.as_ref().filter(|_| request.method() == Method::PUT) {
            let checksum = content_md5(request.body().clone()).await?;
            request.headers_mut().insert("content-md5", checksum);
            signer.sign(&mut request).await.map_err(unsent)?;
        }
        if request.extensions().get::<Damage>().is_some() {
            let mut body = request.body().clone().collect().await?.to_bytes().to_vec();
            body.iter_mut().take(1).for_each(|byte| *byte ^= 1);
            *request.body_mut() = body.into();
        }
        let (kind, traffic) = (kind(&request), self.traffic.clone());
        let sent = request.body().content_length() as u64;
        let capture = request.extensions().get::<Capture>().cloned();
        traffic.count(kind);
        let response = self.http.execute(request).await;
        let response = response.inspect_err(|_| traffic.count_error(kind))?;
        traffic.count_bytes(kind, sent);
        if let Some(Capture(headers)) = capture {
            lock(&headers).clone_from(response.headers());
        }
        let status = response.status();
        let is_expected = match status.as_u16() {
            404 => !matches!(kind, Request::Put | Request::List),
            304 | 409 | 412 => kind == Request::Put,
            _ => status.is_success(),
        };
        if !is_expected {
            traffic.count_error(kind);
        }
        Ok(response.map(|body| {
            HttpResponseBody::new(body.map_frame(move |frame| {
                traffic.count_bytes(kind, frame.data_ref().map_or(0, |data| data.len() as u64));
                frame
            }))
        }))
    }
}

fn kind(request: &HttpRequest) -> Request {
    let mut query = request.uri().query().unwrap_or_default().split('&');
    match *request.method() {
        Method::GET if query.any(|it| matches!(it, "list-type=2" | "comp=list")) => Request::List,
        Method::GET => Request::Get,
        Method::HEAD => Request::Head,
        Method::DELETE => Request::Delete,
        // Azure's batch of deletions.
        Method::POST if query.any(|it| it == "comp=batch") => Request::Delete,
        _ => Request::Put,
    }
}

/// Hashes on another thread, so that downloads continue and parts are hashed in parallel.
async fn content_md5(mut body: HttpRequestBody) -> Result<HeaderValue, HttpError> {
    let mut pieces = Vec::new();
    while let Some(frame) = body.frame().await {
        pieces.extend(frame?.into_data().ok());
    }
    let hash = move || pieces.iter().fold(Md5::new(), Digest::chain_update).finalize();
    let digest = tokio::task::spawn_blocking(hash).await.map_err(unsent)?;
    HeaderValue::try_from(BASE64_STANDARD.encode(digest)).map_err(unsent)
}

fn unsent(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::InvalidRequest, error)
}
