//! Decodes PKCS12 stores and encrypted PKCS8 keys. p12-keystore does all decryption.

use p12_keystore::Pkcs12Archive;
use p12_keystore::error::Error;
use pkcs8::ObjectIdentifier;
use pkcs8::der::{self, AnyRef, Decode, Encode, Tag, TagNumber};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{Entries, Failure, Passwords};

const DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.1");
const SHROUDED_KEY_BAG: ObjectIdentifier =
    ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.10.1.2");
const EXPLICIT: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };

pub(super) fn decode(bytes: &[u8], passwords: Passwords<'_>) -> Result<Entries, Failure> {
    let archive = match Pkcs12Archive::from_pkcs12(bytes, passwords.store.unwrap_or_default()) {
        Ok(archive) => archive,
        // Java skips the integrity check of a trust store that has no configured password.
        Err(Error::MacError(_)) if passwords.store.is_none() && passwords.key.is_none() => {
            decode_parts(bytes, passwords)?
        }
        Err(Error::MacError(_)) => return Err(Failure::StorePassword),
        // The integrity check has passed, so a key has a password of its own.
        Err(error) if is_wrong_password(&error) => decode_parts(bytes, passwords)?,
        Err(error) => return Err(unsupported(&error)),
    };
    let mut entries = Entries::default();
    let marks_trust = !archive.keys.is_empty() || archive.certs.iter().any(|bag| bag.trusted);
    for bag in &archive.certs {
        let der = CertificateDer::from(bag.cert.as_der().to_vec());
        // `openssl pkcs12 -nokeys` marks no certificate as trusted.
        if bag.trusted || bag.local_key_id.is_some() || !marks_trust {
            entries.trusted.push(der.clone());
        }
        entries.certificates.push(der);
    }
    // A key's own certificate goes before trusted entries, which may be older ones for that key.
    let own = |der: &CertificateDer<'_>| {
        archive.certs.iter().any(|bag| !bag.trusted && bag.cert.as_der() == der.as_ref())
    };
    entries.certificates.sort_by_cached_key(|der| !own(der));
    if passwords.key.is_some() {
        entries.keys.extend(archive.keys.iter().map(|bag| private_key(&bag.key)));
    }
    Ok(entries)
}

/// Decrypts an `EncryptedPrivateKeyInfo` as the only entry of a store. The pkcs8 crate lacks the
/// PKCS12 ciphers, which are the ones that Java 17 can read from PEM.
pub(super) fn decrypt_key(der: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, Failure> {
    let wrap = || {
        let bag =
            tagged(Tag::Sequence, &[SHROUDED_KEY_BAG.to_der()?, tagged(EXPLICIT, der)?].concat())?;
        store_of(&data(&tagged(Tag::Sequence, &bag)?)?)
    };
    let store = wrap().map_err(|_| "the encrypted key is too large")?;
    match Pkcs12Archive::from_pkcs12(&store, password) {
        Ok(archive) => Ok(private_key(&archive.keys.first().ok_or("found no private key")?.key)),
        Err(error) if is_wrong_password(&error) => Err(Failure::KeyPassword),
        Err(error) => Err(Failure::Format(format!(
            "cannot decrypt the key ({error}); convert it with `openssl pkcs8 -topk8 -v2 aes256`"
        ))),
    }
}

/// Decodes each part of a store separately, with whichever password fits.
fn decode_parts(bytes: &[u8], passwords: Passwords<'_>) -> Result<Pkcs12Archive, Failure> {
    let mut all = Pkcs12Archive::default();
    for part in parts(bytes).ok_or("the PKCS12 structure is invalid")? {
        let archive = Pkcs12Archive::from_pkcs12(&part, passwords.store.unwrap_or_default());
        let archive = match (archive, passwords.key) {
            (Ok(archive), _) => archive,
            (Err(_), Some(password)) => {
                Pkcs12Archive::from_pkcs12(&part, password).map_err(|_| Failure::KeyPassword)?
            }
            (Err(_), None) => continue,
        };
        all.keys.extend(archive.keys);
        all.certs.extend(archive.certs);
    }
    if all.certs.is_empty() {
        return Err(Failure::StorePassword);
    }
    Ok(all)
}

/// Each `ContentInfo` of a store, as a store of its own.
fn parts(store: &[u8]) -> Option<Vec<Vec<u8>>> {
    let fields = |der| Vec::<AnyRef<'_>>::from_der(der).ok();
    let content_info = fields(store)?.get(1)?.decode_as::<Vec<AnyRef<'_>>>().ok()?;
    let octets = AnyRef::from_der(content_info.get(1)?.value()).ok()?;
    fields(octets.value())?.iter().map(|part| store_of(&part.to_der().ok()?).ok()).collect()
}

/// A store with one `ContentInfo` and no MAC.
fn store_of(content_info: &[u8]) -> der::Result<Vec<u8>> {
    let content = data(&tagged(Tag::Sequence, content_info)?)?;
    tagged(Tag::Sequence, &[3u8.to_der()?, content].concat())
}

/// A `ContentInfo` of the type `data`.
fn data(content: &[u8]) -> der::Result<Vec<u8>> {
    let content = tagged(EXPLICIT, &tagged(Tag::OctetString, content)?)?;
    tagged(Tag::Sequence, &[DATA.to_der()?, content].concat())
}

fn tagged(tag: Tag, content: &[u8]) -> der::Result<Vec<u8>> {
    AnyRef::new(tag, content)?.to_der()
}

fn private_key(key: &p12_keystore::PrivateKey) -> PrivateKeyDer<'static> {
    PrivateKeyDer::Pkcs8(key.as_der().to_vec().into())
}

fn is_wrong_password(error: &Error) -> bool {
    matches!(error, Error::Pkcs5Error(_) | Error::UnpadError | Error::InvalidPrivateKey)
}

fn unsupported(error: &Error) -> Failure {
    Failure::Format(format!(
        "the PKCS12 data is damaged or not supported ({error}); rewrite the store with \
         `keytool -importkeystore`"
    ))
}
