//! Selects the versions and directions that a compatibility level checks.

use std::sync::PoisonError;

use serde_json::{Value, json};

use super::read::version_number;
use super::submitted::Submitted;
use super::{Call, Response};
use crate::error::{Result, failure};
use crate::request::Compatible;
use crate::state::{Content, Version};

/// The first is the default.
pub(super) const LEVELS: [&str; 7] = [
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
];
pub(super) const LEVEL: &str = "compatibilityLevel";

impl Submitted {
    pub(super) fn level(&self) -> &str {
        self.config.get(LEVEL).and_then(Value::as_str).unwrap_or(LEVELS[0])
    }

    pub(super) fn validate(&self) -> Result<()> {
        let format = self.content.format.name();
        let validated = if self.is_normalized {
            self.schema.validate()
        } else {
            self.schema.validate_leniently()
        };
        validated.map_err(|it| failure!(INVALID_SCHEMA, "Invalid {format} schema: {it}"))
    }

    /// The value of the metadata property that the config `compatibilityGroup` names.
    fn group_of(&self, content: &Content) -> Option<Value> {
        let property = self.config.get("compatibilityGroup")?.as_str()?;
        content.contract.unpack().get("metadata")?.get("properties")?.get(property).cloned()
    }
}

impl Call<'_> {
    /// The reasons for the first version that the subject's level rejects, from the latest back.
    pub(super) fn incompatibilities(&self, subject: &str, new: &Submitted) -> Result<Vec<String>> {
        let count = if new.level().ends_with("_TRANSITIVE") { usize::MAX } else { 1 };
        let group = new.group_of(&new.content);
        let earlier =
            self.state.live(subject).rev().filter(|it| new.group_of(&it.content) == group);
        let mut known = self.request.compatible.lock().unwrap_or_else(PoisonError::into_inner);
        let under = (subject.to_owned(), new.level().to_owned(), new.content.references.clone());
        if known.under != under {
            *known = Compatible { under, ..Compatible::default() };
        }
        for version in earlier.take(count) {
            if known.ids.contains(&version.id) {
                continue;
            }
            self.require_time()?;
            let reasons = self.compare(new, version);
            if !reasons.is_empty() {
                return Ok(reasons);
            }
            known.ids.insert(version.id);
        }
        Ok(Vec::new())
    }

    fn compare(&self, new: &Submitted, version: &Version) -> Vec<String> {
        let (level, number) = (new.level(), version.number);
        if level == "NONE" {
            return Vec::new();
        }
        let old = match self.parse(version.context(), &version.content) {
            Ok(old) => old,
            Err(error) => {
                return vec![format!("Version {number} cannot be compared: {}", error.message)];
            }
        };
        let mut reasons = Vec::new();
        if !level.starts_with("FORWARD") {
            let found = new.schema.incompatibilities(&old).into_iter();
            reasons.extend(
                found.map(|it| format!("{it} (reader: the new schema, writer: version {number})")),
            );
        }
        if !level.starts_with("BACKWARD") {
            let found = old.incompatibilities(&new.schema).into_iter();
            reasons.extend(
                found.map(|it| format!("{it} (reader: version {number}, writer: the new schema)")),
            );
        }
        reasons
    }

    /// Tests against one version, or as a registration would.
    pub(super) fn test_compatibility(
        &self,
        subject: &str,
        number: Option<&str>,
    ) -> Result<Response> {
        let number = number.map(version_number).transpose()?;
        let new = self.submitted(subject, false)?;
        new.validate()?;
        let messages = match number {
            None => self.incompatibilities(subject, &new)?,
            Some(None) => {
                let latest = self.state.live(subject).next_back();
                latest.map(|version| self.compare(&new, version)).unwrap_or_default()
            }
            Some(Some(number)) => {
                let version = self.state.version(subject, number).filter(|it| !it.is_deleted);
                self.compare(
                    &new,
                    version.ok_or_else(|| failure!(NO_VERSION, "Version {number} not found."))?,
                )
            }
        };
        let mut body = json!({"is_compatible": messages.is_empty()});
        if self.request.flag("verbose") {
            body["messages"] = messages.into();
        }
        Ok(Response::json(&body))
    }
}
