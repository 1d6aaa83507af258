//! The config that names the plan of a topic's unfinished restore.
//!
//! Without it, a replica would go online with part of the records, and the others would truncate to
//! that. So only an explicit value removes it: tools that delete every config they do not know cannot.

/// Only CreateTopics sets this config.
pub const PLAN: &str = "kelda.restore.plan";
/// Setting [`PLAN`] to this value removes it.
pub const FINISHED: &str = "finished";

/// The value of [`PLAN`] after a request to change it from `before` to `requested`.
pub(crate) fn changed_plan(
    before: Option<&str>,
    requested: Option<String>,
) -> Result<Option<String>, String> {
    match (before, requested.as_deref()) {
        (_, Some(FINISHED)) => Ok(None),
        (before, after) if before == after => Ok(requested),
        (None, _) => Err(format!("Only `kelda restore` sets {PLAN}, when it creates a topic.")),
        (Some(_), _) => Err(format!(
            "The topic is being restored, and needs {PLAN}: repeat `kelda restore`, or delete the topic."
        )),
    }
}
