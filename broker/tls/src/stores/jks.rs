//! Decodes Java's JKS format.
//!
//! The jks crate allocates from declared lengths, panics on damaged keys, and reads neither trust
//! stores without a password nor passwords outside ASCII.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Context, Digest, SHA1_FOR_LEGACY_USE_ONLY};
use pkcs8::der::{AnyRef, Decode};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::{Entries, Failure, Passwords};

const DIGEST_LEN: usize = 20;
const PRIVATE_KEY: u32 = 1;
const TRUSTED_CERTIFICATE: u32 = 2;
const DAMAGED: &str = "the JKS data is damaged";

pub(super) fn decode(bytes: &[u8], passwords: Passwords<'_>) -> Result<Entries, Failure> {
    let (body, digest) = bytes.split_last_chunk::<DIGEST_LEN>().ok_or(DAMAGED)?;
    // As in Java, a store without a configured password is not checked for integrity.
    if let Some(password) = passwords.store {
        let expected = sha1(&[&utf16(password), b"Mighty Aphrodite", body]);
        verify_slices_are_equal(expected.as_ref(), digest).map_err(|_| Failure::StorePassword)?;
    }
    let (mut entries, keys) = Reader(body).entries().ok_or(DAMAGED)?;
    if let Some(password) = passwords.key {
        let password = utf16(password);
        entries.keys = keys.iter().map(|key| decrypt(key, &password)).collect::<Result<_, _>>()?;
    }
    Ok(entries)
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// The certificates and the encrypted keys.
    fn entries(&mut self) -> Option<(Entries, Vec<&'a [u8]>)> {
        let (_magic, version) = (self.u32()?, self.u32()?);
        if !(1..=2).contains(&version) {
            return None;
        }
        let (mut entries, mut keys, mut others) = (Entries::default(), Vec::new(), Vec::new());
        for _ in 0..self.u32()? {
            let (kind, _alias, _created) = (self.u32()?, self.string()?, self.take(8)?);
            match kind {
                PRIVATE_KEY => {
                    keys.push(self.bytes()?);
                    for place in 0..self.u32()? {
                        let certificate = self.certificate(version)?;
                        if place == 0 {
                            entries.trusted.push(certificate.clone());
                        }
                        entries.certificates.push(certificate);
                    }
                }
                TRUSTED_CERTIFICATE => others.push(self.certificate(version)?),
                _ => return None,
            }
        }
        entries.trusted.extend_from_slice(&others);
        entries.certificates.append(&mut others);
        Some((entries, keys))
    }

    fn certificate(&mut self, version: u32) -> Option<CertificateDer<'static>> {
        if version == 2 {
            let _type = self.string()?;
        }
        Some(self.bytes()?.to_vec().into())
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn u32(&mut self) -> Option<u32> {
        Some(u32::from_be_bytes(self.take(4)?.try_into().ok()?))
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let length = u16::from_be_bytes(self.take(2)?.try_into().ok()?);
        self.take(length.into())
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()?;
        self.take(length.try_into().ok()?)
    }
}

/// Reverses Java's key protector: a salt, the key XORed with a SHA-1 chain, and a checksum.
fn decrypt(der: &[u8], password: &[u8]) -> Result<PrivateKeyDer<'static>, Failure> {
    let fields = Vec::<AnyRef<'_>>::from_der(der).map_err(|_| DAMAGED)?;
    let protected = fields.get(1).ok_or(DAMAGED)?.value();
    let (salt, rest) = protected.split_first_chunk::<DIGEST_LEN>().ok_or(DAMAGED)?;
    let (encrypted, checksum) = rest.split_last_chunk::<DIGEST_LEN>().ok_or(DAMAGED)?;
    let mut key = encrypted.to_vec();
    let mut pad = sha1(&[password, salt]);
    for chunk in key.chunks_mut(DIGEST_LEN) {
        chunk.iter_mut().zip(pad.as_ref()).for_each(|(byte, pad)| *byte ^= pad);
        pad = sha1(&[password, pad.as_ref()]);
    }
    verify_slices_are_equal(sha1(&[password, &key]).as_ref(), checksum)
        .map_err(|_| Failure::KeyPassword)?;
    Ok(PrivateKeyDer::Pkcs8(key.into()))
}

fn utf16(password: &str) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(password.encode_utf16().flat_map(u16::to_be_bytes).collect())
}

fn sha1(parts: &[&[u8]]) -> Digest {
    let mut hash = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    parts.iter().for_each(|part| hash.update(part));
    hash.finish()
}
