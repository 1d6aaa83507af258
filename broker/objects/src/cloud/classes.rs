//! Chooses the storage class of an object by its key.
//!
//! The colder classes bill each object for a minimum size and a minimum time, and each read. They
//! therefore suit only the large objects that hold records, and not leases, indexes or manifests.

use object_store::{Attribute, Attributes};

use crate::config::{Bucket, Service};

const BACKUP_DIRECTORY: &str = "kelda-backup/";

pub(super) struct Classes {
    /// The store's prefix, which may itself contain the name of the backup's directory.
    prefix: String,
    records: Option<String>,
    others: Option<&'static str>,
}

impl Classes {
    pub(super) fn new(bucket: &Bucket, prefix: &str) -> Self {
        // A bucket of GCS and an account of Azure can have a colder default. Without a configured
        // class none is named, because a premium account rejects every tier.
        let standard = match bucket.service {
            Service::S3(_) => None,
            Service::Gcs(_) => Some("STANDARD"),
            Service::Azure(_) => Some("Hot"),
        };
        let records = bucket.storage_class.clone();
        Self { prefix: prefix.to_owned(), others: standard.filter(|_| records.is_some()), records }
    }

    /// The attributes of a new object.
    pub(super) fn attributes(&self, key: &str) -> Attributes {
        let key = key.strip_prefix(&self.prefix).unwrap_or(key);
        let class = if holds_records(key) { self.records.as_deref() } else { self.others };
        class.map(|class| (Attribute::StorageClass, class.to_owned())).into_iter().collect()
    }
}

/// Whether the object is a remote segment, or a chunk of a log in the backup.
fn holds_records(key: &str) -> bool {
    let extension = key.rsplit_once('.').map(|(_, extension)| extension);
    match key.split_once(BACKUP_DIRECTORY) {
        Some((_, below)) => below.starts_with("logs/") && extension == Some("chunk"),
        None => extension == Some("log"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segments_and_chunks_of_logs_hold_records() {
        for prefix in ["", "other/", "other-"] {
            for (key, expected) in [
                ("t-ID/0/00000000000000000059-M-sUXNuCSRm4OSUak2S7DQ.log", true),
                ("t-ID/0/00000000000000000059-M-sUXNuCSRm4OSUak2S7DQ.indexes", false),
                ("t-ID/0/00000000000000000059-M-sUXNuCSRm4OSUak2S7DQ.rsm-manifest", false),
                ("kelda-backup/logs/t-ID/0/7.chunk", true),
                ("kelda-backup/logs/t-ID/0/index", false),
                ("kelda-backup/packs/1/7.chunk", false),
                ("kelda-backup/cuts/7.log", false),
                ("kelda-backup/leases/1", false),
                ("kelda-backup/", false),
            ] {
                assert_eq!(holds_records(&format!("{prefix}{key}")), expected, "{prefix}{key}");
            }
        }
    }
}
