//! `kelda log mark-restored`: prepares a node whose log directories were put back from a backup.

use std::path::Path;

use kelda_client::error::CliError;
use storage::disk::plain::PlainFs;

use super::{METADATA_DIR, Target, failed, print_lines};

pub(super) fn mark(path: &Path) -> Result<(), CliError> {
    let target = Target::open(path, true)?;
    let Some(dir) = target.partitions.iter().find(|dir| dir.ends_with(METADATA_DIR)) else {
        return Err(CliError::NotFound(format!(
            "{} holds no {METADATA_DIR}: name metadata.log.dir, or else the first of log.dirs",
            path.display()
        )));
    };
    print_lines(dir, &controller::repair::mark_restored(&PlainFs, dir, true).map_err(failed)?);
    Ok(())
}
