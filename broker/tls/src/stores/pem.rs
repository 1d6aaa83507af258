//! Decodes PEM text. Line breaks are optional, because a properties file joins continued lines.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::{Entries, Failure, pkcs12};

/// Decodes certificates and, if there is a `key_password` (possibly empty), private keys.
pub(super) fn decode(bytes: &[u8], key_password: Option<&str>) -> Result<Entries, Failure> {
    let mut text = Zeroizing::new(String::from_utf8_lossy(bytes).into_owned());
    // PEM is ASCII, so this turns UTF-16 of either byte order into PEM, even in concatenated files.
    // Windows PowerShell writes UTF-16 by default.
    text.retain(|c| c != '\0');
    if !text.contains("-----BEGIN") {
        return Err("the format is not PEM, PKCS12 or JKS".into());
    }
    let mut entries = Entries::default();
    for block in text.split("-----BEGIN").skip(1) {
        let (label, rest) = block.split_once("-----").ok_or("a PEM header is incomplete")?;
        let (body, _) = rest.split_once("-----END").ok_or("a PEM block has no END line")?;
        match (label.trim(), key_password) {
            ("CERTIFICATE" | "X509 CERTIFICATE", _) => {
                entries.certificates.push(CertificateDer::from(content(body)?));
            }
            (label, Some(_)) if label.ends_with("PRIVATE KEY") && body.contains("DEK-Info:") => {
                return Err("OpenSSL's traditional key encryption is not supported; convert the \
                            key with `openssl pkcs8 -topk8 -v2 aes256`"
                    .into());
            }
            ("PRIVATE KEY", Some(_)) => {
                entries.keys.push(PrivateKeyDer::Pkcs8(content(body)?.into()));
            }
            ("RSA PRIVATE KEY", Some(_)) => {
                entries.keys.push(PrivateKeyDer::Pkcs1(content(body)?.into()));
            }
            ("EC PRIVATE KEY", Some(_)) => {
                entries.keys.push(PrivateKeyDer::Sec1(content(body)?.into()));
            }
            ("ENCRYPTED PRIVATE KEY", Some(password)) => {
                entries.keys.push(pkcs12::decrypt_key(&content(body)?, password)?);
            }
            _ => {}
        }
    }
    entries.trusted = entries.certificates.clone();
    Ok(entries)
}

fn content(body: &str) -> Result<Vec<u8>, Failure> {
    // An environment variable often carries line breaks as a backslash and an `n`.
    let mut encoded = Zeroizing::new(body.replace("\\n", ""));
    encoded.retain(|c| !c.is_whitespace());
    STANDARD.decode(encoded.as_bytes()).map_err(|_| "a PEM block is not valid Base64".into())
}
