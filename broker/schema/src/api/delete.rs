//! Soft and permanent deletion. A soft-deleted schema stays readable by its id.

use serde_json::json;

use super::read::version_number;
use super::register::counter_record;
use super::{Call, Response};
use crate::error::{Error, Result, failure};
use crate::record::{Key, KeyType, Record, to_json};
use crate::state::Version;

impl Call<'_> {
    pub(super) fn delete_subject(&self, subject: &str) -> Result<Response> {
        let last = self.version(subject, "latest", true)?;
        let live = Vec::from_iter(self.state.live(subject));
        let (versions, records) = match (self.request.flag("permanent"), live.is_empty()) {
            (true, _) => {
                let all = Vec::from_iter(self.state.versions(subject));
                let records = self.removal(last.context(), &all);
                (all, records)
            }
            (false, false) => {
                let value = to_json(&json!({"subject": subject, "version": last.number}));
                (live, vec![(Key::bytes(KeyType::DeleteSubject, subject, None), Some(value))])
            }
            (false, true) => {
                return Err(failure!(
                    SUBJECT_SOFT_DELETED,
                    "Subject '{subject}' is already soft-deleted: permanent=true removes it"
                ));
            }
        };
        let response = Response::json(&Vec::from_iter(versions.iter().map(|it| it.number)));
        let is_live = |_| {
            failure!(
                SUBJECT_NOT_SOFT_DELETED,
                "Subject '{subject}' must be soft-deleted before it is permanently deleted"
            )
        };
        self.delete(subject, (&versions, is_live), records, response)
    }

    pub(super) fn delete_version(&self, subject: &str, number: &str) -> Result<Response> {
        let is_permanent = self.request.flag("permanent");
        let pinned = self.request.deleted_version.get().map(i32::to_string);
        let number = pinned.as_deref().unwrap_or(number);
        let includes_deleted = is_permanent || version_number(number)?.is_some();
        self.version(subject, "latest", true)?;
        let version = self.version(subject, number, includes_deleted);
        let version = version.map_err(|_| failure!(NO_VERSION, "Version {number} not found."))?;
        let number = *self.request.deleted_version.get_or_init(|| version.number);
        let records = match (is_permanent, version.is_deleted) {
            (true, _) => self.removal(version.context(), &[version]),
            (false, false) => vec![Version { is_deleted: true, ..version.clone() }.record()],
            (false, true) => {
                return Err(failure!(
                    VERSION_SOFT_DELETED,
                    "Version {number} of subject '{subject}' is already soft-deleted: permanent=true removes it"
                ));
            }
        };
        let is_live = |number| {
            failure!(
                VERSION_NOT_SOFT_DELETED,
                "Version {number} of subject '{subject}' must be soft-deleted before it is permanently deleted"
            )
        };
        self.delete(subject, (&[version], is_live), records, Response::json(&number))
    }

    /// Compaction removes the ids with the records, so the counter must outlive them.
    fn removal(&self, context: &str, versions: &[&Version]) -> Vec<Record> {
        let (counter, _) = self.state.id_counter(context, self.environment.losses);
        let tombstones = versions.iter().flat_map(|it| self.state.tombstones(it.key()));
        [counter_record(context, counter)].into_iter().chain(tombstones).collect()
    }

    /// Checks a deletion of `versions`, which are in ascending order, and completes its records.
    /// `is_live` is the error for a permanent deletion of a version that is not soft-deleted.
    fn delete(
        &self,
        subject: &str,
        (versions, is_live): (&[&Version], impl Fn(i32) -> Error),
        mut records: Vec<Record>,
        response: Response,
    ) -> Result<Response> {
        self.require_writable(subject)?;
        let is_permanent = self.request.flag("permanent");
        let numbers = Vec::from_iter(versions.iter().map(|it| it.number));
        let remains =
            |it: &Version| *it.subject != *subject || numbers.binary_search(&it.number).is_err();
        for version in versions {
            // Records that use a soft-deleted schema still need its references.
            let mut referrers = self.state.referrers(version);
            if let Some(referrer) =
                referrers.find(|it| (is_permanent || !it.is_deleted) && remains(it))
            {
                let name = match self.is_listed(&referrer.subject) {
                    true => {
                        format!("version {} of subject '{}'", referrer.number, referrer.subject)
                    }
                    false => "another subject".to_owned(),
                };
                return Err(failure!(
                    REFERENCED,
                    "Version {} of subject '{subject}' is referenced by {name}: {} that first",
                    version.number,
                    if is_permanent { "permanently delete" } else { "delete" }
                ));
            }
            if is_permanent && !version.is_deleted {
                return Err(is_live(version.number));
            }
        }
        if is_permanent && !self.state.versions(subject).any(remains) {
            for kind in [KeyType::Config, KeyType::Mode] {
                if self.state.setting(kind, subject).is_some() {
                    records.extend(self.state.tombstones(Key::bytes(kind, subject, None)));
                }
            }
        }
        let change = json!({"action": "delete", "subject": subject, "versions": numbers, "permanent": is_permanent});
        Ok(response.after(records, change))
    }
}
