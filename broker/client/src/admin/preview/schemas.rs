//! Previews of changes to a subject of a schema registry.

use super::{Preview, Weight};
use crate::admin::examples;
use crate::error::CliError;
use crate::registry::{Definition, Registry};

/// The preview of deleting a subject, or one of its versions.
pub fn schema_deletion(
    registry: &Registry<'_>,
    subject: &str,
    version: Option<i32>,
    is_permanent: bool,
) -> Result<Preview, CliError> {
    let mut versions = registry.versions(subject, is_permanent)?;
    versions.retain(|it| version.is_none_or(|wanted| *it == wanted));
    let Some(last) = versions.last() else {
        return Err(CliError::NotFound(format!("subject {subject} has no such version")));
    };
    if registry.is_read_only(subject) {
        return Err(CliError::Failed(format!(
            "subject {subject} is in READONLY mode; see `kelda schema mode`"
        )));
    }
    // A subject that is erased and registered again has the same version numbers.
    let id = registry.version(subject, Some(*last), true)?.id;
    let names = examples(versions.iter().map(i32::to_string));
    let preview = Preview::new(subject).depends_on((&versions, id, is_permanent));
    Ok(if is_permanent {
        let text = format!(
            "This deletes version {names} of `{subject}` permanently. Records that were written \
             with it can no longer be decoded, unless another subject has the same schema."
        );
        preview.say(Weight::Loss, text)
    } else {
        let text = format!(
            "This deletes version {names} of `{subject}` softly. Serializers no longer find it under \
             this subject, and compatibility checks ignore it. Existing records can still be decoded."
        );
        preview.say(Weight::Caution, text)
    })
}

/// The preview of registering a schema. It is dangerous if the registry accepts the schema with a
/// warning. The registration itself reports the reasons of a refusal.
pub fn schema_registration(
    registry: &Registry<'_>,
    subject: &str,
    definition: &Definition,
    normalize: bool,
) -> Preview {
    let verdict = registry.check(subject, None, definition, normalize).unwrap_or_default();
    let preview = Preview::new(subject).depends_on((definition.text(), &verdict.warnings));
    if !verdict.reasons.is_empty() || verdict.warnings.is_empty() {
        return preview;
    }
    let text = "The subject's compatibility level accepts the schema, but it may break readers:";
    let warnings = verdict.warnings.into_iter();
    warnings.fold(preview.say(Weight::Plain, text), |preview, it| preview.say(Weight::Caution, it))
}
