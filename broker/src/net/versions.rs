//! The API versions that another node advertised on a connection.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::sync::Arc;

use kafka_protocol::messages::ApiVersionsResponse;
use protocol_compat::api_table;

/// The oldest and newest version of each API key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Versions(Arc<BTreeMap<i16, (i16, i16)>>);

impl Versions {
    pub(super) fn of(response: &ApiVersionsResponse) -> Self {
        let rows = response.api_keys.iter();
        Self(Arc::new(rows.map(|it| (it.api_key, (it.min_version, it.max_version))).collect()))
    }

    /// The newest version in `wanted` that the peer supports.
    pub(crate) fn newest(&self, key: i16, wanted: RangeInclusive<i16>) -> Option<i16> {
        let (min, max) = *self.0.get(&key)?;
        Some(max.min(*wanted.end())).filter(|version| *version >= min.max(*wanted.start()))
    }

    /// As [`Self::newest`]. The error is `NotFound` if the peer lacks the API, else `Unsupported`.
    pub(crate) fn negotiate(&self, key: i16, wanted: RangeInclusive<i16>) -> io::Result<i16> {
        self.newest(key, wanted.clone()).ok_or_else(|| {
            let name = api_table::find(key).map_or("the API", |row| row.name);
            let (oldest, newest) = wanted.into_inner();
            match self.0.get(&key) {
                None => io::Error::new(ErrorKind::NotFound, format!("the peer lacks {name}")),
                Some((min, max)) => io::Error::new(
                    ErrorKind::Unsupported,
                    format!(
                        "the peer supports {name} v{min} to v{max}, and this node needs \
                         v{oldest} to v{newest}"
                    ),
                ),
            }
        })
    }
}

/// The versions up to `newest` that this node can send. All of them have flexible headers.
pub(crate) fn up_to(key: i16, newest: i16) -> RangeInclusive<i16> {
    api_table::find(key).map_or(newest, |row| row.crate_min.max(row.flexible_since))..=newest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_common_version_is_chosen() {
        let peer = Versions(Arc::new(BTreeMap::from([(27, (0, 1)), (1, (4, 18))])));
        assert_eq!(peer.newest(27, up_to(27, 2)), Some(1));
        assert_eq!(peer.newest(1, 12..=17), Some(17));
        assert_eq!(peer.newest(1, 0..=3), None);
        let error = peer.negotiate(27, 2..=2).expect_err("too old");
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(error.to_string().contains("WriteTxnMarkers v0 to v1"), "{error}");
        assert_eq!(peer.negotiate(94, 0..=0).expect_err("absent").kind(), ErrorKind::NotFound);
    }
}
