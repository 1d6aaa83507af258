//! Finds the principal of a request to the schema registry.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, header};
use controller::MetadataImage;
use kelda_console::Visitor;
use kelda_schema::Response;
use sha2::{Digest, Sha256};

use crate::core::shared::Shared;
use crate::net::authenticator::Stored;
use crate::net::principal::Principal;
use crate::runtime::budget::Owner;
use crate::runtime::clock::monotonic;
use crate::schema_registry::Lane;
use crate::security::SCHEMA_REGISTRY;
use crate::security::events::Attempt;
use crate::server::http_security::{LoginEvents, USE_HTTPS, basic_credentials, failure_delay};

/// Every request carries its credentials, and checking a SCRAM password takes milliseconds.
const CACHED_FOR: Duration = Duration::from_secs(60);
const CACHED_MAX: usize = 4_096;

struct Cache {
    /// The logins hold for the users and delegation tokens of this image.
    image: Arc<MetadataImage>,
    /// The principal and the expiry, by the digest of an Authorization header.
    logins: HashMap<[u8; 32], (Principal, Instant)>,
}

fn has_same_credentials(a: &Arc<MetadataImage>, b: &Arc<MetadataImage>) -> bool {
    Arc::ptr_eq(a, b) || a.scram() == b.scram() && a.delegation_tokens() == b.delegation_tokens()
}

struct Checker {
    shared: Arc<Shared>,
    events: LoginEvents,
    cache: Mutex<Cache>,
}

pub(super) struct Logins {
    checker: Arc<Checker>,
    lane: Lane,
}

impl Logins {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        let cache = Mutex::new(Cache { image: shared.controller.image(), logins: HashMap::new() });
        let events = LoginEvents::new(SCHEMA_REGISTRY);
        let checker = Arc::new(Checker { shared: Arc::clone(shared), events, cache });
        Self { checker, lane: Lane::default() }
    }

    /// Whether [`Self::principal`] fails unless the request's credentials are valid.
    pub(super) fn checks(&self, headers: &HeaderMap) -> bool {
        headers.contains_key(header::AUTHORIZATION)
            && self.checker.shared.security.authenticates_clients()
    }

    pub(super) async fn principal(
        &self,
        visitor: &Visitor,
        headers: &HeaderMap,
    ) -> Result<Principal, Response> {
        let shared = &self.checker.shared;
        let certificate = || visitor.certificate.as_deref().map(Principal::user);
        if !shared.security.authenticates_clients() {
            return Ok(certificate().unwrap_or_else(Principal::anonymous));
        }
        // Not 401, which would ask the client for its password.
        if visitor.must_use_tls(headers) {
            return Err(Response::error(403, USE_HTTPS));
        }
        let Some(credentials) = headers.get(header::AUTHORIZATION) else {
            let message =
                "Login required: send a Kafka user's password, a token or a client certificate";
            return certificate().ok_or_else(|| Response::error(401, message));
        };
        let digest = Sha256::digest(credentials.as_bytes()).into();
        match self.checker.cached(&digest) {
            Some(principal) => Ok(principal),
            None => Box::pin(self.log_in(visitor, headers, digest)).await,
        }
    }

    async fn log_in(
        &self,
        visitor: &Visitor,
        headers: &HeaderMap,
        digest: [u8; 32],
    ) -> Result<Principal, Response> {
        let (checker, headers) = (Arc::clone(&self.checker), headers.clone());
        let client = visitor.clone();
        let check =
            move || checker.cached(&digest).or_else(|| checker.check(digest, &headers, &client));
        if let Some(principal) =
            self.lane.enter(Owner::address(visitor.address.ip())).await?.run(check).await?
        {
            return Ok(principal);
        }
        tokio::time::sleep(failure_delay(&self.checker.shared.config)).await;
        Err(Response::error(401, "Authentication failed: invalid credentials"))
    }
}

impl Checker {
    /// The cache, without the logins from before a change of credentials.
    fn cache(&self) -> MutexGuard<'_, Cache> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let image = self.shared.controller.image();
        if !has_same_credentials(&cache.image, &image) || cache.logins.len() > CACHED_MAX {
            cache.logins.clear();
        }
        cache.image = image;
        cache
    }

    fn cached(&self, digest: &[u8; 32]) -> Option<Principal> {
        let (principal, expiry) = self.cache().logins.get(digest).cloned()?;
        (monotonic() < expiry).then_some(principal)
    }

    /// Blocks.
    fn check(&self, digest: [u8; 32], headers: &HeaderMap, visitor: &Visitor) -> Option<Principal> {
        let (events, attempt) = (self.events.of(visitor), Attempt::first(visitor.address));
        let (security, image) = (&self.shared.security, self.shared.controller.image());
        let basic = basic_credentials(headers).and_then(|it| String::from_utf8(it).ok());
        let basic = basic.as_deref().and_then(|it| it.split_once(':'));
        let has_token = basic.is_some_and(|(id, _)| image.delegation_tokens().get(id).is_some());
        let login = match basic {
            Some((id, hmac)) if has_token => {
                security.check_delegation_token(id, hmac, &Stored(&image))
            }
            Some((user, password)) => security.check_password(user, password, &Stored(&image)),
            None => bearer_token(headers).and_then(|token| security.check_bearer_token(token)),
        };
        let Some((name, lifetime)) = login else {
            let cause = "no SASL listener accepts these credentials";
            events.failed(attempt, basic.map(|(user, _)| user), cause);
            return None;
        };
        let principal = Principal::user(&name).with_token(has_token);
        events.succeeded(attempt, &principal, has_token);
        let mut cache = self.cache();
        if has_same_credentials(&cache.image, &image) {
            cache
                .logins
                .insert(digest, (principal.clone(), monotonic() + lifetime.min(CACHED_FOR)));
        }
        Some(principal)
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}
