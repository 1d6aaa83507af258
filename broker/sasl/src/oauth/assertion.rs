//! The signed assertion (RFC 7523) that a client presents instead of a secret.
//!
//! Files are read for each token request, so they can be rotated.

use std::path::{Path, PathBuf};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, RSA_PKCS1_SHA256, RsaKeyPair,
};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use pkcs8::{EncryptedPrivateKeyInfoRef, SecretDocument};
use serde_json::Value;
use zeroize::Zeroizing;

use super::endpoint::{check_allowed, read_file};
use super::jwt::{self, Object};
use crate::settings::Settings;
use crate::{ClientError, ConfigError, scram};

pub(super) enum Assertion {
    File(PathBuf),
    Signed(Box<Signer>),
}

pub(super) struct Signer {
    algorithm: String,
    key: PathBuf,
    passphrase: Option<Zeroizing<String>>,
    template: Option<PathBuf>,
    claims: Object,
    lifetime_seconds: u32,
    leeway_seconds: u32,
    has_id: bool,
}

fn name(suffix: &str) -> String {
    format!("sasl.oauthbearer.assertion.{suffix}")
}

impl Assertion {
    /// Whether the client credentials grant uses an assertion.
    pub(super) fn is_configured(settings: &Settings) -> bool {
        ["file", "claim.iss"].into_iter().any(|suffix| settings.find(&name(suffix)).is_some())
    }

    pub(super) fn new(settings: &Settings) -> Result<Self, ConfigError> {
        let path = |suffix| {
            let setting = settings.find(&name(suffix));
            setting.map(|it| check_allowed(&it, "files").map(|()| it.value.into())).transpose()
        };
        if let Some(path) = path("file")? {
            return Ok(Self::File(path));
        }
        let algorithm = settings.text(&name("algorithm"));
        let algorithm = algorithm.as_deref().unwrap_or("RS256").to_uppercase();
        if algorithm != "RS256" && algorithm != "ES256" {
            return Err(ConfigError::new(name("algorithm"), "must be RS256 or ES256"));
        }
        let key_error = |reason| ConfigError::new(name("private.key.file"), reason);
        let claims = ["aud", "iss", "sub"].into_iter().filter_map(|claim| {
            Some((claim.to_owned(), settings.text(&name(&format!("claim.{claim}")))?.into()))
        });
        let signer = Signer {
            algorithm,
            key: path("private.key.file")?.ok_or_else(|| key_error("must be set".to_owned()))?,
            passphrase: settings.text(&name("private.key.passphrase")).map(Zeroizing::new),
            template: path("template.file")?,
            claims: claims.collect(),
            lifetime_seconds: settings.parse(&name("claim.exp.seconds"), 300)?,
            leeway_seconds: settings.parse(&name("claim.nbf.seconds"), 60)?,
            has_id: settings.parse(&name("claim.jti.include"), false)?,
        };
        signer.sign("").map_err(|error| key_error(error.message))?;
        Ok(Self::Signed(Box::new(signer)))
    }

    pub(super) fn create(&self, now_ms: i64) -> Result<Zeroizing<String>, ClientError> {
        Ok(Zeroizing::new(match self {
            Self::File(path) => String::from_utf8_lossy(&read_file(path)?).trim().to_owned(),
            Self::Signed(signer) => signer.create(now_ms / 1000)?,
        }))
    }
}

/// The header and claims of a template file.
fn template(path: &Path) -> Result<(Object, Object), ClientError> {
    let json: Object = serde_json::from_slice(&read_file(path)?)
        .map_err(|_| ClientError::fatal(format!("{} is not a JSON object", path.display())))?;
    let part = |name| json.get(name).and_then(Value::as_object).cloned().unwrap_or_default();
    Ok((part("header"), part("payload")))
}

impl Signer {
    fn create(&self, now: i64) -> Result<String, ClientError> {
        let (mut header, overrides) =
            self.template.as_deref().map(template).transpose()?.unwrap_or_default();
        header.insert("alg".to_owned(), self.algorithm.as_str().into());
        header.insert("typ".to_owned(), "JWT".into());
        let mut claims = self.claims.clone();
        claims.extend(overrides);
        claims.insert("iat".to_owned(), now.into());
        claims.insert("exp".to_owned(), (now + i64::from(self.lifetime_seconds)).into());
        claims.insert("nbf".to_owned(), (now - i64::from(self.leeway_seconds)).into());
        if self.has_id {
            claims.insert("jti".to_owned(), scram::random_text().into());
        }
        let signed = jwt::encode(header, claims);
        Ok(format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(self.sign(&signed)?)))
    }

    fn sign(&self, text: &str) -> Result<Vec<u8>, ClientError> {
        let pem = read_file(&self.key)?;
        let signature = || {
            let (_, mut key) = SecretDocument::from_pem(str::from_utf8(&pem).ok()?.trim()).ok()?;
            if let Some(passphrase) = &self.passphrase {
                let encrypted = EncryptedPrivateKeyInfoRef::try_from(key.as_bytes()).ok()?;
                key = encrypted.decrypt(passphrase.as_bytes()).ok()?;
            }
            let random = SystemRandom::new();
            if self.algorithm == "ES256" {
                let pair =
                    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.as_bytes());
                return Some(pair.ok()?.sign(&random, text.as_bytes()).ok()?.as_ref().to_vec());
            }
            let pair = RsaKeyPair::from_pkcs8(key.as_bytes()).ok()?;
            let mut signature = vec![0; pair.public_modulus_len()];
            pair.sign(&RSA_PKCS1_SHA256, &random, text.as_bytes(), &mut signature).ok()?;
            Some(signature)
        };
        signature().ok_or_else(|| {
            ClientError::fatal(format!(
                "{} is not a PKCS#8 key for {} in PEM format, or the passphrase is wrong",
                self.key.display(),
                self.algorithm
            ))
        })
    }
}
