//! `kelda log set-aside`: lists and purges the data that a broker or a repair has set aside.

use std::path::{Path, PathBuf};

use clap::Args;
use indicatif::{HumanBytes, HumanDuration};
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::error::CliError;
use kelda_client::escape;
use protocol_compat::ids::Timestamp;
use storage::disk::plain::PlainFs;
use storage::set_aside::{self, Entry, Reason};

use super::{failed, is_log_dir};
use crate::consent::Plans;
use crate::group::print::table;
use crate::{counted, owner, say};

#[derive(Debug, Args)]
#[command(mut_group("Plans", |it| it.requires("purge")))]
pub(super) struct SetAside {
    /// A log directory.
    path: PathBuf,
    /// Select only the entry with this name. Can be repeated.
    #[arg(long)]
    name: Vec<String>,
    /// Delete the selected entries. They may hold the only copy of their records.
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    plans: Plans,
}

impl SetAside {
    pub(super) fn run(self) -> Result<(), CliError> {
        let (path, consent) = (self.path.display(), self.plans.consent());
        let applies = !consent.is_dry_run();
        if !is_log_dir(&self.path) {
            return Err(CliError::NotFound(format!("{path} is not a log directory")));
        }
        if applies {
            owner::switch_to(&self.path)?;
        }
        let entries = self.select()?;
        if entries.is_empty() {
            say!("nothing is set aside in {path}");
            return Ok(());
        }
        let now = Timestamp(jiff::Timestamp::now().as_millisecond());
        let rows: Vec<_> = entries.iter().map(|entry| row(entry, now)).collect();
        table(&["NAME", "SIZE", "OFFSETS", "AGE", "REASON"], &rows);
        if !applies {
            warn_of_unreplayed(&entries);
        }
        if self.purge && !applies {
            say!("dry run, nothing was deleted: add --apply");
        }
        let entries = consent.confirm_plan(entries, || self.select(), |it| preview(it))?;
        let mut errors = Vec::new();
        for entry in entries.iter().filter(|_| applies) {
            match set_aside::purge(&PlainFs, entry, now) {
                Ok(()) => say!("deleted {}", entry.name),
                Err(error) => errors.push(error.to_string()),
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(failed(errors.join("\n"))) }
    }

    fn select(&self) -> Result<Vec<Entry>, CliError> {
        let mut entries = set_aside::list(&PlainFs, &self.path).map_err(failed)?;
        if let Some(name) = self.name.iter().find(|it| entries.iter().all(|e| e.name != **it)) {
            let path = self.path.display();
            return Err(CliError::NotFound(format!("{name} is not set aside in {path}")));
        }
        entries.retain(|entry| self.name.is_empty() || self.name.contains(&entry.name));
        Ok(entries)
    }
}

fn preview(entries: &[Entry]) -> Preview {
    let sizes = Vec::from_iter(entries.iter().map(|it| (&it.name, it.size_bytes)));
    let text = format!(
        "This deletes {} ({}), which may hold the only copy of their records.",
        counted(entries.len(), "item"),
        HumanBytes(sizes.iter().fold(0, |sum, (_, size)| size.saturating_add(sum)))
    );
    let unreplayed = entries.iter().filter(|it| it.reason == Reason::Unreplayed);
    unreplayed.fold(
        Preview::new("purge").depends_on(sizes).say(Weight::Loss, text),
        |preview, it| {
            let text = format!("{} holds acknowledged records that their log lacks.", it.name);
            preview.say(Weight::Loss, text)
        },
    )
}

/// The entries with acknowledged records that return to their logs once the missing files do.
pub(super) fn unreplayed(log_dir: &Path) -> Vec<Entry> {
    let entries = set_aside::list(&PlainFs, log_dir).unwrap_or_default();
    entries.into_iter().filter(|entry| entry.reason == Reason::Unreplayed).collect()
}

pub(super) fn warn_of_unreplayed(entries: &[Entry]) {
    for entry in entries.iter().filter(|entry| entry.reason == Reason::Unreplayed) {
        errln!(
            "warning: {} holds acknowledged records that their log lacks. They are not lost: put \
             the missing files back, and start the broker before you repair or purge anything",
            escape::line(&entry.name)
        );
    }
}

fn row(entry: &Entry, now: Timestamp) -> Vec<String> {
    let offsets = entry.offsets(&PlainFs).map(|it| format!("{}-{}", it.start, it.end.0 - 1));
    let age_ms = u64::try_from(now.0.saturating_sub(entry.since.0)).unwrap_or(0);
    vec![
        entry.name.clone(),
        HumanBytes(entry.size_bytes).to_string(),
        offsets.unwrap_or_else(|| "-".to_owned()),
        HumanDuration(std::time::Duration::from_millis(age_ms)).to_string(),
        entry.reason.describe().to_owned(),
    ]
}
