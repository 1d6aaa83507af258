//! Selects the versions and directions that a compatibility level checks.

use std::collections::BTreeSet;
use std::sync::PoisonError;

use serde_json::{Value, json};

use super::lookup::Match;
use super::read::version_number;
use super::submitted::Submitted;
use super::{Call, Response, contract};
use crate::content::Content;
use crate::error::{INVALID_SCHEMA, Result, failure};
use crate::request::Compatible;
use crate::state::Version;

/// The first is the default.
pub(crate) const LEVELS: [&str; 7] = [
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
];
pub(crate) const LEVEL: &str = "compatibilityLevel";
/// The first is the default.
pub(super) const POLICIES: [&str; 2] = ["STRICT", "LENIENT"];
pub(super) const POLICY: &str = "compatibilityPolicy";
const WARNINGS_MAX: usize = 20;

impl Submitted {
    pub(super) fn level(&self) -> &str {
        self.config.get(LEVEL).and_then(Value::as_str).unwrap_or(LEVELS[0])
    }

    pub(super) fn validates_fields(&self) -> bool {
        self.config.get("validateFields") == Some(&true.into())
    }

    fn policy(&self) -> &str {
        self.config.get(POLICY).and_then(Value::as_str).unwrap_or(POLICIES[0])
    }

    /// The value of the metadata property that the config `compatibilityGroup` names.
    fn group_of(&self, content: &Content) -> Option<Value> {
        contract::property(&content.contract, self.config.get("compatibilityGroup")?.as_str()?)
    }

    /// With `validateFields`, a reserved name stays reserved, and no field has it.
    fn misused_names(&self, previous: Option<&Version>) -> Vec<String> {
        let reserved = |content: &Content| {
            let names =
                contract::property(&content.contract, contract::RESERVED).unwrap_or_default();
            let names = names.as_str().unwrap_or_default().split(',').map(str::trim);
            BTreeSet::from_iter(
                names.filter(|it| !it.is_empty() && self.validates_fields()).map(str::to_owned),
            )
        };
        let (own, earlier) = (reserved(&self.content), previous.map(|it| reserved(&it.content)));
        let freed = earlier.iter().flat_map(|it| it.difference(&own));
        let used = own.iter().filter(|name| self.schema.has_field(name));
        let used =
            used.map(|it| format!("RESERVED_FIELD_USED at {it}: the metadata reserves this name"));
        used.chain(freed.map(|it| {
            format!("RESERVED_FIELD_FREED at {it}: the metadata no longer reserves this name")
        }))
        .collect()
    }
}

/// Why a schema is rejected, and what may break a reader although it is accepted.
#[derive(Default)]
pub(super) struct Verdict {
    pub(super) reasons: Vec<String>,
    warnings: Vec<String>,
}

impl Call<'_> {
    /// The reasons for the first version that the subject's level rejects, from the latest back.
    pub(super) fn incompatibilities(&self, subject: &str, new: &Submitted) -> Result<Verdict> {
        let count = if new.level().ends_with("_TRANSITIVE") { usize::MAX } else { 1 };
        let group = new.group_of(&new.content);
        let earlier =
            self.state.live(subject).rev().filter(|it| new.group_of(&it.content) == group);
        let mut known = self.request.compatible.lock().unwrap_or_else(PoisonError::into_inner);
        let rules = format!("{} {}", new.level(), new.policy());
        let under = (subject.to_owned(), rules, new.content.references.clone());
        if known.under != under {
            *known = Compatible { under, ..Compatible::default() };
        }
        let reasons = new.misused_names(self.state.live(subject).next_back());
        let mut verdict = Verdict { reasons, ..Verdict::default() };
        for version in earlier.take(count) {
            if known.ids.contains(&version.id) {
                continue;
            }
            self.require_time()?;
            self.compare(new, version, &mut verdict);
            if !verdict.reasons.is_empty() {
                break;
            }
            known.ids.insert(version.id);
        }
        Ok(verdict)
    }

    fn compare(&self, new: &Submitted, version: &Version, verdict: &mut Verdict) {
        let (level, number) = (new.level(), version.number);
        if level == "NONE" {
            return;
        }
        let is_hidden =
            self.hidden_reference(version.context(), &version.content).is_ok_and(|it| it.is_some());
        let shown = |lines: Vec<String>| match is_hidden && !lines.is_empty() {
            true => vec![format!(
                "Version {number} differs: the details need DESCRIBE on the subjects that it references"
            )],
            false => lines,
        };
        let old = match self.parse(version.context(), &version.content) {
            Ok(old) => old,
            Err(error) => {
                let line = format!("Version {number} cannot be compared: {}", error.message);
                return verdict.reasons.extend(shown(vec![line]));
            }
        };
        let (new, old, is_lenient) = (
            (&new.schema, "the new schema".to_owned()),
            (&old, format!("version {number}")),
            new.policy() == POLICIES[1],
        );
        for (exempt, reader, writer) in [("FORWARD", &new, &old), ("BACKWARD", &old, &new)] {
            let found = if level.starts_with(exempt) {
                Vec::new()
            } else {
                reader.0.incompatibilities(writer.0)
            };
            let is_accepted = found.is_empty() || reader.0.tolerates(writer.0, is_lenient);
            let lines = if is_accepted { &mut verdict.warnings } else { &mut verdict.reasons };
            let found =
                found.iter().map(|it| format!("{it} (reader: {}, writer: {})", reader.1, writer.1));
            lines.extend(shown(found.collect()));
        }
        verdict.warnings.truncate(WARNINGS_MAX);
    }

    /// `None` compares as a registration would, and `Some(None)` with the latest version.
    fn test(&self, subject: &str, number: Option<Option<i32>>) -> Result<Verdict> {
        let version = match number {
            Some(Some(number)) => {
                let version = self.state.version(subject, number).filter(|it| !it.is_deleted);
                Some(version.ok_or_else(|| failure!(NO_VERSION, "Version {number} not found."))?)
            }
            _ => self.state.live(subject).next_back(),
        };
        let new = self.submitted(subject, false)?;
        // A registration would return the id of a stored version.
        if let Err(fault) = new.check_contract()
            && self.find(&new, self.state.live(subject).rev(), Match::Ambiguous)?.is_none()
        {
            return Err(fault);
        }
        self.validate(subject, &new)?;
        let mut verdict = Verdict { reasons: new.misused_names(version), ..Verdict::default() };
        match (number, version) {
            (None, _) => verdict = self.incompatibilities(subject, &new)?,
            (_, Some(it)) if new.group_of(&it.content) == new.group_of(&new.content) => {
                self.compare(&new, it, &mut verdict);
            }
            _ => {}
        }
        if self.request.flag("warnings") {
            verdict.warnings.extend(new.schema.validate().err().map(|it| it.to_string()));
        }
        Ok(verdict)
    }

    pub(super) fn test_compatibility(
        &self,
        subject: &str,
        number: Option<&str>,
    ) -> Result<Response> {
        let is_verbose = self.request.flag("verbose");
        let verdict = match self.test(subject, number.map(version_number).transpose()?) {
            Err(error) if is_verbose && error.code == INVALID_SCHEMA => {
                Verdict { reasons: vec![error.message], ..Verdict::default() }
            }
            result => result?,
        };
        let mut body = json!({"is_compatible": verdict.reasons.is_empty()});
        if is_verbose {
            body["messages"] = verdict.reasons.into();
        }
        if self.request.flag("warnings") {
            body["warnings"] = verdict.warnings.into();
        }
        Ok(Response::json(&body))
    }
}
