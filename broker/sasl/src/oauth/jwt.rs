//! Splits a JSON web token into its parts and reads its claims. Nothing here verifies it.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Map, Value};

use crate::error::quoted;

/// Bounds the text that an unauthenticated client can have hashed.
const MAX_BYTES: usize = 128 * 1024;
/// Bounds the JSON that is parsed before the signature is checked.
const MAX_HEADER_BYTES: usize = 16 * 1024;
const MALFORMED: &str = "the token is not a JSON web token";

pub(super) type Object = Map<String, Value>;

pub(super) struct Jwt<'a> {
    pub(super) header: Object,
    encoded_claims: &'a str,
    /// The encoded header and claims, which the signature covers.
    pub(super) signed: &'a str,
    pub(super) signature: &'a str,
}

impl<'a> Jwt<'a> {
    pub(super) fn parse(token: &'a str) -> Result<Self, &'static str> {
        let (signed, signature) = token.rsplit_once('.').ok_or(MALFORMED)?;
        let (header, encoded_claims) = signed.split_once('.').ok_or(MALFORMED)?;
        if token.len() > MAX_BYTES || header.len() > MAX_HEADER_BYTES {
            return Err("the token is larger than 128 KiB, or its header than 16 KiB");
        }
        Ok(Self { header: decode(header).ok_or(MALFORMED)?, encoded_claims, signed, signature })
    }

    pub(super) fn header_text(&self, name: &str) -> Option<&str> {
        self.header.get(name)?.as_str()
    }

    pub(super) fn claims(&self) -> Result<Claims, &'static str> {
        decode(self.encoded_claims).map(Claims).ok_or(MALFORMED)
    }
}

pub(super) struct Claims(Object);

impl Claims {
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    /// A time claim, in milliseconds since the epoch.
    pub(super) fn time_ms(&self, name: &str) -> Result<Option<i64>, String> {
        let Some(value) = self.0.get(name) else { return Ok(None) };
        let seconds = value.as_f64().filter(|seconds| *seconds >= 0.0);
        let seconds = seconds.ok_or_else(|| format!("the token's {name} claim is not a time"))?;
        Ok(Some((seconds * 1000.0).round() as i64))
    }

    /// The expiry of a token that has not expired.
    pub(super) fn expiry_ms(&self, now_ms: i64, skew_ms: i64) -> Result<i64, String> {
        let expires_ms = self.time_ms("exp")?.ok_or("the token has no exp claim")?;
        if now_ms.saturating_sub(skew_ms) >= expires_ms {
            return Err(format!("the token expired {} ms ago", now_ms - expires_ms));
        }
        Ok(expires_ms)
    }

    pub(super) fn principal(&self, claim: &str) -> Result<&str, String> {
        let name = self.text(claim);
        name.filter(|name| !name.trim().is_empty())
            .ok_or_else(|| format!("the token has no user name in its claim {}", quoted(claim)))
    }

    /// A claim that is one string or a list of strings.
    pub(super) fn strings(&self, claim: &str) -> Vec<&str> {
        match self.0.get(claim) {
            Some(Value::String(one)) => vec![one],
            Some(Value::Array(list)) => list.iter().filter_map(Value::as_str).collect(),
            _ => Vec::new(),
        }
    }
}

/// Kafka's unsecured validator also takes the standard alphabet and padding.
fn decode(part: &str) -> Option<Object> {
    let part = part.trim_end_matches('=').replace('+', "-").replace('/', "_");
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// The part of a token before its signature.
pub(super) fn encode(header: Object, claims: Object) -> String {
    [header, claims]
        .map(|it| BASE64_URL_SAFE_NO_PAD.encode(Value::Object(it).to_string()))
        .join(".")
}
