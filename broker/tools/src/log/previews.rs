//! What a terminal confirms before `kelda log` changes a log directory.
//!
//! Taking a directory's lock replays its journal, so a preview reads without the lock.

use std::path::Path;

use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::error::CliError;
use storage::disk::plain::PlainFs;

use super::{METADATA_DIR, REPLICA_ADVICE, Target, failed, require_journal};
use crate::counted;
use crate::progress::Progress;

/// A change to the metadata log in `dir`, with the steps that the controller has described.
pub(super) fn metadata(dir: &Path, steps: &[String]) -> Preview {
    let preview = Preview::new(METADATA_DIR).depends_on(steps);
    let line = |step| format!("{}: {step}", dir.display());
    steps.iter().fold(preview, |preview, step| preview.say(Weight::Caution, line(step)))
}

/// Rebuilding an index loses nothing, and is not dangerous.
pub(super) fn repair(target: &Target) -> Result<Preview, CliError> {
    require_journal(target)?;
    let mut preview = Preview::new("repair");
    let progress = Progress::start("Reading", "logs", target.partitions.len().try_into().ok());
    for dir in target.partitions.iter().inspect(|_| progress.advance()) {
        // The repair skips a log that it cannot read, and reports the error.
        preview =
            preview
                .and(repair_of(target, dir).unwrap_or_else(|error| {
                    Preview::new("").say(Weight::Plain, error.to_string())
                }));
    }
    if preview.lines().any(|(weight, _)| weight == Weight::Loss) {
        preview = preview.say(Weight::Plain, REPLICA_ADVICE);
    }
    if target.needed_replay {
        let text = "The repair first replays the journal, which may bring records back.";
        preview = preview.say(Weight::Plain, text);
    }
    Ok(preview)
}

fn repair_of(target: &Target, dir: &Path) -> Result<Preview, CliError> {
    if dir.ends_with(METADATA_DIR) {
        return Ok(metadata(
            dir,
            &controller::repair::repair(&PlainFs, dir, false).map_err(failed)?,
        ));
    }
    target.check_repairable(dir)?;
    let found = target.log_dir.inspect(dir).map_err(failed)?;
    let preview = Preview::new("").depends_on((dir, &found.lost, found.records, found.end));
    if found.damage.is_empty() && found.lost.is_empty() {
        return Ok(preview);
    }
    let kept = format!("{} keeps {}", dir.display(), counted(found.records, "intact record"));
    let lost = found.lost.iter().map(|it| format!("{} to {}", it.start, it.end.0 - 1));
    Ok(match Vec::from_iter(lost).join(", ") {
        lost if lost.is_empty() => preview.say(Weight::Caution, format!("{kept}.")),
        lost => preview.say(Weight::Loss, format!("{kept}, and loses the offsets {lost}.")),
    })
}

pub(super) fn without_journal(target: &Target) -> Result<Preview, CliError> {
    let missing = target.log_dir.missing_journal().map_err(failed)?;
    let logs = target.partitions.iter().filter(|dir| !dir.ends_with(METADATA_DIR));
    let text = format!(
        "This marks {} as damaged, and gives up the missing journal for good.",
        counted(logs.count(), "log")
    );
    Ok(Preview::new("journal").depends_on((missing, &target.partitions)).say(Weight::Loss, text))
}
