//! `kelda log mark-restored`: prepares a node whose log directories were put back from a backup.

use std::path::Path;

use kelda_client::error::CliError;
use storage::disk::plain::PlainFs;

use super::{METADATA_DIR, Target, failed, previews, print_lines, require_journal};
use crate::consent::Consent;
use crate::say;

pub(super) fn mark(path: &Path, consent: Consent) -> Result<(), CliError> {
    let steps = |target: Target, apply| {
        let Some(dir) = target.partitions.iter().find(|dir| dir.ends_with(METADATA_DIR)) else {
            return Err(CliError::NotFound(format!(
                "{} holds no {METADATA_DIR}: name metadata.log.dir, or else the first of log.dirs",
                path.display()
            )));
        };
        Ok((dir.clone(), controller::repair::mark_restored(&PlainFs, dir, apply).map_err(failed)?))
    };
    let plan = || {
        let target = Target::of_stopped_broker(path)?;
        require_journal(&target)?;
        steps(target, false)
    };
    let (dir, lines) = if consent.is_dry_run() {
        plan()?
    } else {
        consent.obtain(|| plan().map(|(dir, lines)| previews::metadata(&dir, &lines)))?;
        steps(Target::open(path, true)?, true)?
    };
    print_lines(&dir, &lines);
    if consent.is_dry_run() {
        say!("dry run, nothing was changed");
    }
    Ok(())
}
