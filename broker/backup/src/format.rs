//! The envelope of an object: `KLDB`, a 16-bit version, a body in Kafka's flexible encoding, and the
//! CRC-32C of all that. Tagged fields can extend a body without a new version.

use bytes::Bytes;
use kelda_objects::{ErrorKind, PutMode, Store};
use protocol_compat::batch::crc32c;
use protocol_compat::ids::Uuid;
use protocol_compat::wire::{self, Field, Reader};

use crate::{DIRECTORY, Error};

const MAGIC: &[u8] = b"KLDB";
const VERSION: i16 = 0;
const READ_BYTES: usize = 16 << 20;

pub(crate) fn key(store: &Store, name: &str) -> String {
    format!("{}{DIRECTORY}{name}", store.prefix())
}

/// The two numbers of a key that ends in `/FIRST-SECOND`, with any extension.
pub(crate) fn numbers(key: &str) -> Option<(i32, i64)> {
    let (first, second) = key.rsplit('/').next()?.split('.').next()?.split_once('-')?;
    Some((first.parse().ok()?, second.parse().ok()?))
}

/// The number after the last dot of a key's name.
pub(crate) fn suffix(key: &str) -> Option<i64> {
    key.rsplit('/').next()?.rsplit_once('.')?.1.parse().ok()
}

pub(crate) fn encode(value: &impl Field) -> Bytes {
    seal(VERSION, &wire::encode(VERSION, true, |out| out.put(value)))
}

fn seal(version: i16, body: &[u8]) -> Bytes {
    let mut bytes = [MAGIC, &version.to_be_bytes(), body].concat();
    bytes.extend(crc32c(&bytes).to_be_bytes());
    bytes.into()
}

pub(crate) fn decode<T: Field>(key: &str, bytes: &[u8]) -> Result<T, Error> {
    let checked =
        bytes.split_last_chunk().filter(|(rest, crc)| crc32c(rest).to_be_bytes() == **crc);
    let parts = checked.and_then(|(rest, _)| rest.strip_prefix(MAGIC)?.split_first_chunk());
    let (version, body) = parts.ok_or_else(|| Error::damaged(key, "wrong checksum"))?;
    match i16::from_be_bytes(*version) {
        VERSION => {
            Reader::new(body, VERSION, true).get("body").map_err(|it| Error::damaged(key, it))
        }
        version => Err(Error::Failed(format!(
            "object {key} has format version {version}, which needs a later release of Kelda"
        ))),
    }
}

pub(crate) async fn get<T: Field>(store: &Store, key: &str) -> Result<T, Error> {
    decode(key, &store.get(key, None).await?)
}

pub(crate) async fn put(store: &Store, key: &str, value: &impl Field) -> Result<(), Error> {
    Ok(store.put(key, encode(value), PutMode::Overwrite).await?)
}

/// Writes an object unless it exists, and returns the value that the store then holds.
pub(crate) async fn create<T: Field>(store: &Store, key: &str, value: T) -> Result<T, Error> {
    match store.put(key, encode(&value), PutMode::Create).await {
        Ok(()) => Ok(value),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => get(store, key).await,
        Err(error) => Err(error.into()),
    }
}

/// As [`create`], for a value that is too large for one request. The object at `key` holds only
/// the suffix of the object with the value.
pub(crate) async fn create_large<T: Field>(store: &Store, key: &str, value: T) -> Result<T, Error> {
    let own = Uuid::new_v4();
    put(store, &format!("{key}.{own}"), &value).await?;
    if create(store, key, own).await? == own {
        return Ok(value);
    }
    drop(value);
    get_large(store, key).await
}

pub(crate) async fn get_large<T: Field>(store: &Store, key: &str) -> Result<T, Error> {
    let key = format!("{key}.{}", get::<Uuid>(store, key).await?);
    let (size, mut bytes) = (store.head(&key).await?.size, Vec::new());
    for start in (0..size).step_by(READ_BYTES) {
        let range = start..size.min(start + READ_BYTES as u64);
        bytes.extend_from_slice(&store.get(&key, Some(range)).await?);
    }
    decode(&key, &bytes)
}

pub(crate) async fn delete_large(store: &Store, key: &str) -> Result<(), Error> {
    let keys = store.list(key).await?.into_iter().map(|it| it.key);
    Ok(store.delete(&Vec::from_iter(keys)).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_or_missing_byte_is_damage_and_a_later_version_is_not() {
        let bytes = encode(&"text".to_owned());
        assert_eq!(&bytes[..11], b"KLDB\0\0\x05text");
        assert_eq!(decode::<String>("k", &bytes).unwrap(), "text");
        for at in 0..bytes.len() {
            let mut flipped = bytes.to_vec();
            flipped[at] ^= 1;
            assert!(decode::<String>("k", &flipped).unwrap_err().is_damage());
            assert!(decode::<String>("k", &bytes[..at]).unwrap_err().is_damage());
        }
        assert!(!decode::<String>("k", &seal(1, b"\x05text")).unwrap_err().is_damage());
    }
}
