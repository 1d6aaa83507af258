//! Delegation tokens (KIP-48, KIP-373): creation, renewal, expiry and description.
//!
//! Principals are written `Type:name`. The handlers check connections and ACLs beforehand.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use imbl::ordmap::DiffItem;
use kafka_protocol::messages::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use kafka_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;
use protocol_compat::ids::to_base64;

use super::{Context, Decision, Settings, scram, text};
use crate::image::security::DelegationToken;
use crate::image::{DelegationTokenImage, MetadataImage};
use crate::records::MetadataRecord;
use crate::records::metadata::{DelegationTokenRecord, RemoveDelegationTokenRecord};
use crate::token::{TokenRequest, TokenSecret};

/// The `metadata.version` 3.6-IV2.
const TOKENS_SINCE: i16 = 14;
/// The most tokens that one sweep removes.
const SWEEP_MAX: usize = 1_000;
/// The longest string in a metadata record.
const PRINCIPAL_BYTES_MAX: usize = i16::MAX as usize;
/// The limit for all principals of a token together.
const TOKEN_BYTES_MAX: usize = 1 << 20;
/// Responses name the requester from this version on.
const REQUESTER_SINCE: i16 = 3;
/// How long a deleted user's request may still be on its way from a broker.
const IN_FLIGHT_MS: i64 = 60_000;

/// The token settings of a controller, and its index of HMACs.
#[derive(Default)]
pub(crate) struct Tokens {
    /// `None` disables tokens.
    secret: Option<TokenSecret>,
    max_lifetime_ms: i64,
    renew_period_ms: i64,
    sweep_interval_ms: u64,
    /// Monotonic.
    next_sweep_ms: u64,
    /// The ids of the tokens in `indexed`. Hashing all ids for each request would stall the quorum.
    by_hmac: HashMap<[u8; 64], Arc<str>>,
    indexed: DelegationTokenImage,
    /// The users that were deleted recently, each with the time until which it gets no token.
    deleted: HashMap<String, i64>,
}

impl Tokens {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            secret: settings.text("delegation.token.secret.key").map(TokenSecret::new),
            max_lifetime_ms: settings.number("delegation.token.max.lifetime.ms", 604_800_000),
            renew_period_ms: settings.number("delegation.token.expiry.time.ms", 86_400_000),
            sweep_interval_ms: settings
                .number("delegation.token.expiry.check.interval.ms", 3_600_000),
            next_sweep_ms: 0,
            by_hmac: HashMap::new(),
            indexed: DelegationTokenImage::default(),
            deleted: HashMap::new(),
        }
    }

    fn secret(&self, image: &MetadataImage) -> Result<TokenSecret, ErrorCode> {
        let secret = self.secret.clone().ok_or(ErrorCode::DelegationTokenAuthDisabled)?;
        if image.features().metadata_version() < TOKENS_SINCE {
            return Err(ErrorCode::UnsupportedVersion);
        }
        Ok(secret)
    }

    fn find<'a>(
        &mut self,
        image: &'a MetadataImage,
        hmac: &[u8],
    ) -> Result<(Arc<str>, &'a DelegationToken), ErrorCode> {
        let (secret, tokens) = (self.secret(image)?, image.delegation_tokens());
        for change in self.indexed.tokens.diff(&tokens.tokens) {
            match change {
                DiffItem::Add(id, _) => self.by_hmac.insert(secret.hmac(id), Arc::clone(id)),
                DiffItem::Remove(id, _) => self.by_hmac.remove(&secret.hmac(id)),
                DiffItem::Update { .. } => None,
            };
        }
        self.indexed = tokens.clone();
        let found = self.by_hmac.get(hmac).and_then(|id| Some((Arc::clone(id), tokens.get(id)?)));
        found.ok_or(ErrorCode::DelegationTokenNotFound)
    }

    pub(crate) fn create(
        &self,
        context: &mut Context<'_>,
        asked: &TokenRequest<CreateDelegationTokenRequest>,
        now_ms: i64,
    ) -> Decision<CreateDelegationTokenResponse> {
        let response = naming_principals(asked);
        let issued = self.secret(context.image).and_then(|secret| {
            self.check_requester(context.image, &asked.requester, now_ms)?;
            Ok((secret, self.issue(asked, now_ms)?))
        });
        let (secret, token) = match issued {
            Ok(issued) => issued,
            Err(code) => return Decision::answer(response.with_error_code(code.code())),
        };
        let id = to_base64((context.new_id)());
        let response = response
            .with_issue_timestamp_ms(token.issue_timestamp_ms)
            .with_expiry_timestamp_ms(token.expiration_timestamp_ms)
            .with_max_timestamp_ms(token.max_timestamp_ms)
            .with_token_id(text(&id))
            .with_hmac(Bytes::copy_from_slice(&secret.hmac(&id)));
        Decision { records: vec![stored(&id, &token, token.expiration_timestamp_ms)], response }
    }

    /// The records that remove the tokens of users that are being deleted.
    pub(super) fn remove_of<'a>(
        &mut self,
        image: &MetadataImage,
        users: impl Iterator<Item = &'a str>,
        now_ms: i64,
    ) -> Vec<MetadataRecord> {
        let users = BTreeSet::from_iter(users);
        if users.is_empty() {
            return Vec::new();
        }
        self.deleted.retain(|_, until_ms| now_ms < *until_ms);
        let until_ms = now_ms.saturating_add(IN_FLIGHT_MS);
        self.deleted.extend(users.iter().map(|user| ((*user).to_owned(), until_ms)));
        let owned = image.delegation_tokens().iter().filter(|(_, token)| {
            token.owner.strip_prefix("User:").is_some_and(|owner| users.contains(owner))
        });
        owned.map(|(id, _)| removed(id)).collect()
    }

    /// A request that was sent just before its user's deletion must not outlive that as a token.
    fn check_requester(
        &self,
        image: &MetadataImage,
        requester: &str,
        now_ms: i64,
    ) -> Result<(), ErrorCode> {
        let is_deleted = requester.strip_prefix("User:").is_some_and(|user| {
            self.deleted.get(user).is_some_and(|until_ms| now_ms < *until_ms)
                && !scram::exists(image.scram(), user)
        });
        if is_deleted { Err(ErrorCode::DelegationTokenRequestNotAllowed) } else { Ok(()) }
    }

    fn issue(
        &self,
        asked: &TokenRequest<CreateDelegationTokenRequest>,
        now_ms: i64,
    ) -> Result<DelegationToken, ErrorCode> {
        let request = &asked.request;
        if !has_valid_principal_types(request) {
            return Err(ErrorCode::InvalidPrincipalType);
        }
        let max_ms = now_ms.saturating_add(limited(request.max_lifetime_ms, self.max_lifetime_ms));
        let renewers = request.renewers.iter();
        let token = DelegationToken {
            owner: owner_of(asked),
            requester: asked.requester.clone(),
            renewers: renewers.map(|it| joined(&it.principal_type, &it.principal_name)).collect(),
            issue_timestamp_ms: now_ms,
            max_timestamp_ms: max_ms,
            expiration_timestamp_ms: max_ms.min(now_ms.saturating_add(self.renew_period_ms)),
        };
        let sizes = || principals(&token).map(str::len);
        if sizes().any(|size| size > PRINCIPAL_BYTES_MAX)
            || sizes().sum::<usize>() > TOKEN_BYTES_MAX
        {
            return Err(ErrorCode::InvalidRequest);
        }
        Ok(token)
    }

    pub(crate) fn renew(
        &mut self,
        image: &MetadataImage,
        asked: &TokenRequest<RenewDelegationTokenRequest>,
        now_ms: i64,
    ) -> Decision<RenewDelegationTokenResponse> {
        let period_ms = limited(asked.request.renew_period_ms, self.renew_period_ms);
        let renewed = self.find(image, &asked.request.hmac).and_then(|(id, token)| {
            if token.is_expired(now_ms) {
                return Err(ErrorCode::DelegationTokenExpired);
            }
            check_renewer(token, &asked.requester)?;
            Ok(expiring(&id, token, now_ms.saturating_add(period_ms)))
        });
        let response = RenewDelegationTokenResponse::default();
        match renewed {
            Ok((record, at_ms)) => Decision {
                records: vec![record],
                response: response.with_expiry_timestamp_ms(at_ms),
            },
            Err(code) => Decision::answer(response.with_error_code(code.code())),
        }
    }

    /// Sets a token's expiry time. A negative period removes the token.
    pub(crate) fn expire(
        &mut self,
        image: &MetadataImage,
        asked: &TokenRequest<ExpireDelegationTokenRequest>,
        now_ms: i64,
    ) -> Decision<ExpireDelegationTokenResponse> {
        let period_ms = asked.request.expiry_time_period_ms;
        let expired = self.find(image, &asked.request.hmac).and_then(|(id, token)| {
            check_renewer(token, &asked.requester)?;
            if period_ms < 0 {
                return Ok((removed(&id), now_ms));
            }
            if token.is_expired(now_ms) {
                return Err(ErrorCode::DelegationTokenExpired);
            }
            Ok(expiring(&id, token, now_ms.saturating_add(period_ms)))
        });
        let response = ExpireDelegationTokenResponse::default();
        match expired {
            Ok((record, at_ms)) => Decision {
                records: vec![record],
                response: response.with_expiry_timestamp_ms(at_ms),
            },
            Err(code) => Decision::answer(response.with_error_code(code.code())),
        }
    }

    /// The records that remove expired tokens, once in each check interval.
    pub(crate) fn sweep(
        &mut self,
        image: &MetadataImage,
        monotonic_ms: u64,
        now_ms: i64,
    ) -> Vec<MetadataRecord> {
        if self.secret.is_none() || monotonic_ms < self.next_sweep_ms {
            return Vec::new();
        }
        let expired = image.delegation_tokens().iter().filter(|(_, it)| it.is_expired(now_ms));
        let records: Vec<_> = expired.take(SWEEP_MAX).map(|(id, _)| removed(id)).collect();
        if records.len() < SWEEP_MAX {
            self.next_sweep_ms = monotonic_ms.saturating_add(self.sweep_interval_ms);
        }
        records
    }
}

/// The owner of the requested token: the requester, unless the request names another.
#[must_use]
pub fn owner_of(asked: &TokenRequest<CreateDelegationTokenRequest>) -> String {
    let kind = asked.request.owner_principal_type.as_deref().unwrap_or_default();
    named_owner(&asked.request).map_or_else(|| asked.requester.clone(), |name| joined(kind, name))
}

fn named_owner(request: &CreateDelegationTokenRequest) -> Option<&str> {
    request.owner_principal_name.as_deref().filter(|name| !name.is_empty())
}

/// Whether the renewers and a named owner are of type `User`. A token logs in as a `User`, so an
/// owner of another type would evade the ACLs on that user.
#[must_use]
pub fn has_valid_principal_types(request: &CreateDelegationTokenRequest) -> bool {
    request.renewers.iter().all(|renewer| renewer.principal_type.as_str() == "User")
        && (named_owner(request).is_none()
            || request.owner_principal_type.as_deref() == Some("User"))
}

/// The response to a request that is rejected before it reaches the controller.
#[must_use]
pub fn create_rejected(
    asked: &TokenRequest<CreateDelegationTokenRequest>,
    code: ErrorCode,
) -> CreateDelegationTokenResponse {
    naming_principals(asked)
        .with_error_code(code.code())
        .with_issue_timestamp_ms(-1)
        .with_expiry_timestamp_ms(-1)
        .with_max_timestamp_ms(-1)
}

/// Clears the fields that a version of the response lacks.
#[must_use]
pub fn in_version(
    response: CreateDelegationTokenResponse,
    version: i16,
) -> CreateDelegationTokenResponse {
    if version >= REQUESTER_SINCE {
        return response;
    }
    response
        .with_token_requester_principal_type(StrBytes::default())
        .with_token_requester_principal_name(StrBytes::default())
}

/// Lists the tokens that match the request's owners, with their HMACs. The requester sees a token
/// that names it, and any other for which `may_describe` returns true.
#[must_use]
pub fn describe(
    tokens: &DelegationTokenImage,
    secret: Option<&TokenSecret>,
    asked: &TokenRequest<DescribeDelegationTokenRequest>,
    version: i16,
    mut may_describe: impl FnMut(&str, &DelegationToken) -> bool,
) -> DescribeDelegationTokenResponse {
    let response = DescribeDelegationTokenResponse::default();
    let Some(secret) = secret else {
        return response.with_error_code(ErrorCode::DelegationTokenAuthDisabled.code());
    };
    let owners: Option<BTreeSet<String>> = asked.request.owners.as_ref().map(|owners| {
        owners.iter().map(|owner| joined(&owner.principal_type, &owner.principal_name)).collect()
    });
    let visible = tokens.iter().filter(|(id, token)| {
        owners.as_ref().is_none_or(|owners| principals(token).any(|it| owners.contains(it)))
            && (principals(token).any(|it| it == asked.requester) || may_describe(id, token))
    });
    let described = visible.map(|(id, token)| {
        let renewers = token.renewers.iter().map(|renewer| {
            let (kind, name) = split(renewer);
            DescribedDelegationTokenRenewer::default()
                .with_principal_type(kind)
                .with_principal_name(name)
        });
        let owner = split(&token.owner);
        let requester = split(if version >= REQUESTER_SINCE { &token.requester } else { "" });
        DescribedDelegationToken::default()
            .with_principal_type(owner.0)
            .with_principal_name(owner.1)
            .with_token_requester_principal_type(requester.0)
            .with_token_requester_principal_name(requester.1)
            .with_issue_timestamp(token.issue_timestamp_ms)
            .with_expiry_timestamp(token.expiration_timestamp_ms)
            .with_max_timestamp(token.max_timestamp_ms)
            .with_token_id(text(id))
            .with_hmac(Bytes::copy_from_slice(&secret.hmac(id)))
            .with_renewers(renewers.collect())
    });
    response.with_tokens(described.collect())
}

fn naming_principals(
    asked: &TokenRequest<CreateDelegationTokenRequest>,
) -> CreateDelegationTokenResponse {
    let (owner, requester) = (split(&owner_of(asked)), split(&asked.requester));
    CreateDelegationTokenResponse::default()
        .with_principal_type(owner.0)
        .with_principal_name(owner.1)
        .with_token_requester_principal_type(requester.0)
        .with_token_requester_principal_name(requester.1)
}

fn joined(kind: &str, name: &str) -> String {
    format!("{kind}:{name}")
}

fn split(principal: &str) -> (StrBytes, StrBytes) {
    let (kind, name) = principal.split_once(':').unwrap_or(("", principal));
    (text(kind), text(name))
}

fn principals(token: &DelegationToken) -> impl Iterator<Item = &str> {
    [&token.owner, &token.requester].into_iter().chain(&token.renewers).map(String::as_str)
}

/// The requested period up to the limit. A period that is not positive asks for the limit.
fn limited(requested_ms: i64, limit_ms: i64) -> i64 {
    if requested_ms > 0 { requested_ms.min(limit_ms) } else { limit_ms }
}

/// Having requested a token for another owner gives no right to renew or expire it.
fn check_renewer(token: &DelegationToken, principal: &str) -> Result<(), ErrorCode> {
    if token.owner == principal || token.renewers.iter().any(|renewer| renewer == principal) {
        return Ok(());
    }
    Err(ErrorCode::DelegationTokenOwnerMismatch)
}

/// The record that sets the expiry time, capped by the maximum lifetime, and that time.
fn expiring(id: &str, token: &DelegationToken, at_ms: i64) -> (MetadataRecord, i64) {
    let at_ms = at_ms.min(token.max_timestamp_ms);
    (stored(id, token, at_ms), at_ms)
}

fn stored(id: &str, token: &DelegationToken, expiration_timestamp: i64) -> MetadataRecord {
    MetadataRecord::DelegationToken(DelegationTokenRecord {
        owner: token.owner.clone(),
        requester: token.requester.clone(),
        renewers: token.renewers.clone(),
        issue_timestamp: token.issue_timestamp_ms,
        max_timestamp: token.max_timestamp_ms,
        expiration_timestamp,
        token_id: id.to_owned(),
    })
}

fn removed(id: &str) -> MetadataRecord {
    MetadataRecord::RemoveDelegationToken(RemoveDelegationTokenRecord { token_id: id.to_owned() })
}
