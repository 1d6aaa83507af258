//! `kelda log`: dumps, verifies and repairs the files of a log directory without a broker.

pub(super) mod dump;
mod previews;
mod restored;
mod set_aside;

use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use kelda_client::error::CliError;
use rustix::process::{Flock, FlockType, fcntl_getlk};
use storage::dirs::DirError;
use storage::dirs::{Inspection, OfflineDir};
use storage::disk::FileSystem;
use storage::disk::plain::PlainFs;
use storage::format::names::{LOCK, LOG_SUFFIX, META_PROPERTIES, parse_file_name};
use uuid::Uuid;

use self::dump::DumpOptions;
use crate::consent::{Acts, Consent, Plans};
use crate::gaps::Gaps;
use crate::progress::Progress;
use crate::{counted, owner, say};

const METADATA_DIR: &str = "__cluster_metadata-0";
const REPLICA_ADVICE: &str = "If the partition has another intact replica, do not apply a repair: \
    start the broker, and it fetches the damaged records from the leader.";
const DIVERGENCE_ADVICE: &str = "Before you start this broker: if another replica is intact, move \
    this partition directory out of the log directory, and the broker fetches that replica. If the \
    other replicas are damaged, stop their brokers and move their partition directories away. \
    Otherwise the replicas keep different records.";

#[derive(Debug, Args)]
pub(super) struct Log {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print the batches of segments, or the entries of an index or a snapshot.
    Dump {
        /// A log directory, a partition directory or a file.
        path: PathBuf,
        #[command(flatten)]
        options: DumpOptions,
    },
    /// Prepare a stopped node whose log directories were put back from a backup.
    MarkRestored {
        /// The log directory that holds __cluster_metadata-0.
        path: PathBuf,
        #[command(flatten)]
        acts: Acts,
    },
    /// Verify every file. The exit code is 1 if any is damaged.
    Verify {
        /// A log directory, a partition directory or one of its files.
        path: PathBuf,
    },
    /// Salvage the intact records of a partition that has no other replica. Stop the broker first.
    Repair {
        /// A log directory, a partition directory or one of its files.
        path: PathBuf,
        #[command(flatten)]
        plans: Plans,
        /// Let a controller that lost metadata vote without catching up. This can lose committed
        /// metadata: use it only when a majority of the voters lost theirs.
        #[arg(long)]
        force_vote: bool,
        /// Let a log directory open although its journal is gone for good. All its replicas then
        /// count as damaged.
        #[arg(long, conflicts_with = "force_vote")]
        without_journal: bool,
    },
    /// List or purge the data that is set aside in a log directory. The broker may be running.
    SetAside(set_aside::SetAside),
}

const REPLAY_ADVICE: &str = "acknowledged records may exist only in the journal: stop the broker \
                             with SIGTERM. After a crash, start it first, or run `kelda log repair --apply`";

fn failed(error: impl Display) -> CliError {
    CliError::Failed(error.to_string())
}

impl Log {
    pub(super) fn run(self) -> Result<(), CliError> {
        match self.command {
            Command::Dump { path, options } => dump(&path, &options),
            Command::MarkRestored { path, acts } => restored::mark(&path, acts.consent()),
            Command::Verify { path } => verify(&Target::open(&path, false)?),
            Command::SetAside(command) => command.run(),
            Command::Repair { path, plans, force_vote, without_journal } => {
                let consent = plans.consent();
                if plans.names_dry_run() {
                    Target::of_stopped_broker(&path)?;
                }
                if without_journal {
                    return abandon_journal(&path, consent);
                }
                if consent == Consent::Ask {
                    consent.obtain(|| {
                        let target = Target::of_stopped_broker(&path)?;
                        if !force_vote {
                            return previews::repair(&target);
                        }
                        force_vote_in(&target, false).map(|(dir, it)| previews::metadata(dir, &it))
                    })?;
                }
                let apply = !consent.is_dry_run();
                let target = Target::open(&path, apply)?;
                if force_vote { allow_vote(&target, apply) } else { repair(&target, apply) }
            }
        }
    }
}

/// The partition directories that a path selects, and their log directory.
struct Target {
    root: PathBuf,
    log_dir: OfflineDir,
    partitions: Vec<PathBuf>,
    /// The path names the whole log directory.
    is_log_dir: bool,
    /// The segments lacked records that only a journal had. Taking the lock has replayed it.
    needed_replay: bool,
}

impl Target {
    /// Changes nothing, and prints nothing.
    fn read(given: &Path) -> Result<Self, CliError> {
        let mut path = std::path::absolute(given).map_err(failed)?;
        // A partition directory may be a link that leads out of its log directory.
        let holder = path.parent().filter(|_| path.is_file()).unwrap_or(&path);
        if !(holder.is_symlink() && holder.parent().is_some_and(is_log_dir)) {
            path = PlainFs.resolve(&path);
        }
        let dir = path.parent().filter(|_| path.is_file()).unwrap_or(&path);
        let is_log_dir = is_log_dir(dir);
        let root = dir.parent().filter(|_| !is_log_dir).unwrap_or(dir);
        let log_dir = OfflineDir::read(Arc::new(PlainFs), root).map_err(failed)?;
        let mut partitions = log_dir.partitions().map_err(failed)?;
        partitions.extend(Some(root.join(METADATA_DIR)).filter(|dir| dir.exists()));
        if !is_log_dir {
            // A missing partition directory is valid if a checkpoint names it.
            if !partitions.iter().any(|known| known == dir) && segments(dir)?.is_empty() {
                let what = if dir.exists() { "holds no log" } else { "does not exist" };
                return Err(CliError::NotFound(format!("{} {what}", path.display())));
            }
            partitions = vec![dir.to_owned()];
        }
        let needed_replay = log_dir.needs_replay().map_err(failed)?;
        Ok(Self { root: root.to_owned(), log_dir, partitions, is_log_dir, needed_replay })
    }

    /// As [`Self::read`], but fails if a broker holds the directory's lock.
    fn of_stopped_broker(given: &Path) -> Result<Self, CliError> {
        let target = Self::read(given)?;
        let holder = |file: File| fcntl_getlk(&file, &Flock::from(FlockType::WriteLock)).ok()?;
        match File::open(target.root.join(LOCK)).ok().and_then(holder) {
            Some(_) => Err(lock_error(DirError::Locked { path: target.root })),
            None => Ok(target),
        }
    }

    fn open(given: &Path, locks: bool) -> Result<Self, CliError> {
        let mut target = Self::read(given)?;
        let root = &target.root;
        let mut unreplayed = set_aside::unreplayed(root);
        if locks {
            owner::switch_to(root)?;
            target.log_dir = OfflineDir::lock(Arc::new(PlainFs), root).map_err(lock_error)?;
            let before = std::mem::replace(&mut unreplayed, set_aside::unreplayed(root));
            target.needed_replay |= unreplayed.len() < before.len();
        }
        set_aside::warn_of_unreplayed(&unreplayed);
        Ok(target)
    }

    /// The broker would take an empty log for the replica, and delete a moved one. So a repair
    /// creates a missing partition directory only if the path names it.
    fn check_repairable(&self, dir: &Path) -> Result<(), CliError> {
        if self.is_log_dir && !dir.exists() {
            return Err(failed(format!(
                "{} is missing. If it was moved to another log directory or its topic was deleted, \
                 start the broker. If it is lost, run the repair with this path",
                dir.display()
            )));
        }
        Ok(())
    }

    /// Visits every partition, also after an error. Returns for how many `visit` returned true.
    fn count(&self, visit: impl Fn(&Path) -> Result<bool, CliError>) -> Result<usize, CliError> {
        let (mut count, mut errors) = (0, Vec::new());
        let progress = Progress::start("Reading", "logs", self.partitions.len().try_into().ok());
        for dir in self.partitions.iter().inspect(|_| progress.advance()) {
            match visit(dir) {
                Ok(is_counted) => count += usize::from(is_counted),
                Err(error) => errors.push(error.to_string()),
            }
        }
        if errors.is_empty() { Ok(count) } else { Err(failed(errors.join("\n"))) }
    }
}

fn lock_error(error: DirError) -> CliError {
    match error {
        DirError::Locked { .. } => failed(format!("{error}: stop the broker first")),
        error => failed(error),
    }
}

fn is_log_dir(dir: &Path) -> bool {
    dir.join(META_PROPERTIES).exists() || dir.join(METADATA_DIR).exists()
}

fn require_journal(target: &Target) -> Result<(), CliError> {
    target.log_dir.missing_journal().map_err(failed)?.map_or(Ok(()), |text| Err(failed(text)))
}

fn abandon_journal(path: &Path, consent: Consent) -> Result<(), CliError> {
    let target = Target::open(path, false)?;
    if !target.is_log_dir {
        return Err(CliError::Usage("--without-journal needs the path of a log directory".into()));
    }
    if require_journal(&target).is_ok() {
        say!("no journal is missing");
        return Ok(());
    }
    say!(
        "Every replica in this directory will count as damaged. The broker fetches those that have \
         another intact replica. The others stay offline until `kelda log repair --apply` gives up \
         the records that only the journal had."
    );
    if consent.is_dry_run() {
        return Err(failed("dry run, nothing was changed: add --apply"));
    }
    consent.obtain(|| previews::without_journal(&Target::of_stopped_broker(path)?))?;
    owner::switch_to(path)?;
    let marked = OfflineDir::abandon_journal(Arc::new(PlainFs), path).map_err(failed)?;
    say!("marked {} as damaged", counted(marked, "log"));
    Ok(())
}

fn segments(dir: &Path) -> Result<Vec<PathBuf>, CliError> {
    if !dir.exists() {
        return Ok(Vec::new());
    }
    let entries =
        PlainFs.list(dir).map_err(|error| failed(format!("{}: {error}", dir.display())))?;
    let logs =
        entries.into_iter().filter(|entry| parse_file_name(&entry.name, LOG_SUFFIX).is_some());
    Ok(logs.map(|entry| dir.join(entry.name)).collect())
}

fn dump(path: &Path, options: &DumpOptions) -> Result<(), CliError> {
    let gaps = &Gaps::default();
    if path.is_file() {
        if !dump::is_supported(path) {
            return Err(CliError::NotFound(format!("{} holds no log", path.display())));
        }
        return options.dump(path, gaps).and_then(|()| gaps.check());
    }
    let target = Target::open(path, false)?;
    // No journal has records for a directory that was set aside.
    let live = target.log_dir.partitions().map_err(failed)?;
    if target.partitions.iter().any(|dir| live.contains(dir)) {
        if target.needed_replay {
            gaps.report(REPLAY_ADVICE);
        } else if !set_aside::unreplayed(&target.root).is_empty() {
            gaps.report("the dump lacks the records that were not replayed");
        }
    }
    for dir in target.partitions {
        segments(&dir)?.iter().try_for_each(|segment| options.dump(segment, gaps))?;
    }
    gaps.check()
}

fn verify(target: &Target) -> Result<(), CliError> {
    require_journal(target)?;
    let damaged = target.count(|dir| {
        if dir.ends_with(METADATA_DIR) {
            return Ok(print_lines(
                dir,
                &controller::repair::verify(&PlainFs, dir).map_err(failed)?,
            ));
        }
        Ok(print_inspection(dir, &target.log_dir.inspect(dir).map_err(failed)?))
    })?;
    if target.is_log_dir && !target.partitions.iter().any(|dir| dir.ends_with(METADATA_DIR)) {
        say!("{METADATA_DIR} is not here: it must be in another log directory of the node");
    }
    if damaged == 0 {
        return if target.needed_replay {
            Err(failed(REPLAY_ADVICE))
        } else if set_aside::unreplayed(&target.root).is_empty() {
            Ok(())
        } else {
            Err(CliError::Incomplete("the records that were not replayed are unchecked".to_owned()))
        };
    }
    let all = counted(target.partitions.len(), "log");
    Err(failed(format!("found damage in {damaged} of {all}: see `kelda log repair`")))
}

fn repair(target: &Target, apply: bool) -> Result<(), CliError> {
    require_journal(target)?;
    let damaged = target.count(|dir| {
        if dir.ends_with(METADATA_DIR) {
            let steps = controller::repair::repair(&PlainFs, dir, apply).map_err(failed)?;
            return Ok(print_lines(dir, &steps));
        }
        target.check_repairable(dir)?;
        let (found, originals) = if apply {
            target.log_dir.repair(dir, Uuid::new_v4()).map_err(failed)?
        } else {
            (target.log_dir.inspect(dir).map_err(failed)?, None)
        };
        let is_damaged = print_inspection(dir, &found);
        if let Some(originals) = originals {
            if !segments(&originals)?.is_empty() {
                say!("  the original segments are in {}", originals.display());
            }
            if !found.lost.is_empty() {
                say!("  {DIVERGENCE_ADVICE}");
            }
        } else if !found.lost.is_empty() {
            say!("  {REPLICA_ADVICE}");
        }
        Ok(is_damaged)
    })?;
    let logs = counted(damaged, "log");
    if target.needed_replay && apply {
        say!("replayed the journal");
    }
    match (damaged, apply) {
        (0, false) if target.needed_replay => return Err(failed(REPLAY_ADVICE)),
        (0, true) if target.needed_replay => {}
        (0, _) => say!("nothing to repair"),
        (_, true) => say!("repaired {logs}"),
        (_, false) => {
            return Err(failed(format!(
                "dry run, nothing was changed: add --apply to repair {logs}"
            )));
        }
    }
    Ok(())
}

/// The metadata log's directory, and the steps that let its node vote.
fn force_vote_in(target: &Target, apply: bool) -> Result<(&Path, Vec<String>), CliError> {
    let dir = target.partitions.iter().find(|dir| dir.ends_with(METADATA_DIR));
    let dir = dir
        .ok_or_else(|| CliError::Usage(format!("--force-vote needs the path of {METADATA_DIR}")))?;
    Ok((dir, controller::repair::force_vote(&PlainFs, dir, apply).map_err(failed)?))
}

fn allow_vote(target: &Target, apply: bool) -> Result<(), CliError> {
    let (dir, steps) = force_vote_in(target, apply)?;
    print_lines(dir, &steps);
    if !apply {
        say!("dry run, nothing was changed: add --apply");
    }
    Ok(())
}

/// Returns whether there are any lines.
fn print_lines(dir: &Path, lines: &[String]) -> bool {
    say!("{}:{}", dir.display(), if lines.is_empty() { " ok" } else { "" });
    lines.iter().for_each(|line| say!("  {line}"));
    !lines.is_empty()
}

/// Returns whether anything is damaged.
fn print_inspection(dir: &Path, found: &Inspection) -> bool {
    let is_damaged = !found.damage.is_empty() || !found.rebuildable.is_empty();
    let (state, records) =
        (if is_damaged { "damaged" } else { "ok" }, counted(found.records, "intact record"));
    say!("{}: {state}, {records}, log end offset {}", dir.display(), found.end);
    for damage in &found.damage {
        say!("  {} at position {}: {}", damage.path.display(), damage.position, damage.reason);
    }
    for path in &found.rebuildable {
        say!("  {} is damaged or missing, and can be rebuilt without loss", path.display());
    }
    for lost in &found.lost {
        say!("  lost offsets: {} to {}", lost.start, lost.end.0 - 1);
    }
    found.notes.iter().for_each(|note| say!("  {note}"));
    is_damaged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_that_awaits_replay_fails_the_check() {
        let root = tempfile::tempdir().expect("a directory");
        for name in [META_PROPERTIES, ".kelda_journal-1-4096-0000000000000001"] {
            std::fs::write(root.path().join(name), "").expect("written");
        }
        let open = |locks| Target::open(root.path(), locks).expect("opened");
        for result in [verify(&open(false)), repair(&open(false), false)] {
            assert!(result.is_err_and(|error| error.to_string().contains("only in the journal")));
        }
        repair(&open(true), true).expect("replayed");
        verify(&open(false)).expect("intact");
    }

    #[test]
    fn a_missing_partition_is_recreated_only_when_it_is_named() {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::write(root.path().join(META_PROPERTIES), "").expect("written");
        for name in ["recovery-point-offset-checkpoint", "replication-offset-checkpoint"] {
            std::fs::write(root.path().join(name), "0\n1\nt 0 9\n").expect("written");
        }
        let missing = root.path().join("t-0");
        let whole = Target::open(root.path(), true).expect("opened");
        assert!(
            repair(&whole, true).is_err_and(|error| error.to_string().contains("t-0 is missing"))
        );
        assert!(!missing.exists());
        let named = Target::open(&missing, false).expect("opened");
        repair(&Target { log_dir: whole.log_dir, ..named }, true).expect("repaired");
        assert!(missing.exists());
    }
}
