//! Tells a dry run whether the real run could create files in a directory.

use std::path::Path;

use kelda_client::CliError;
use rustix::fs::{Access, access};

/// A missing directory would be created, so its nearest existing ancestor decides.
pub(crate) fn check(directory: &Path) -> Result<(), CliError> {
    let existing = directory.ancestors().find(|it| it.exists()).unwrap_or_else(|| Path::new("."));
    // The final dot makes the call fail for a regular file.
    access(existing.join("."), Access::WRITE_OK | Access::EXEC_OK)
        .map_err(|error| CliError::Failed(format!("{}: {error}", existing.display())))
}
