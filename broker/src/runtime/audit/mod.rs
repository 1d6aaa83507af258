//! The audit log: one JSON object per line, in the file that `kelda.audit.log.file` names.
//!
//! A thread of its own writes the file, so that a slow disk never blocks a core. Events that do
//! not fit the queue are counted, and the count is written when the thread catches up.
//! Events that need no permission go through [`record_limited`].

mod change;
mod limit;

use std::borrow::Cow;
use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher, Hash, RandomState};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use kelda_client::{escape, url_login};
use serde_json::{Value, json};

pub(crate) use self::change::{Change, Sender};
pub(crate) use self::limit::Kind;
use self::limit::Limit;
use super::clock::monotonic;
use super::log_output::whole_lines;
use super::tasks::{self, Task};

/// This path is not opened: it may be a socket, or a pipe of another user.
pub(crate) const STANDARD_OUTPUT: &str = "/dev/stdout";
const QUEUED_MAX: usize = 16_384;
/// Events in one write.
const BATCH_MAX: usize = 256;
const STRING_CHARS_MAX: usize = 1_024;
/// Items of one array. A request with more changes gets several lines.
const ITEMS_MAX: usize = 100;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

enum Message {
    Line(String),
    /// Asks for a reply when the earlier lines are written.
    Flush(SyncSender<()>),
}

static QUEUE: OnceLock<SyncSender<Message>> = OnceLock::new();
static DROPPED: AtomicU64 = AtomicU64::new(0);
static IS_FAILING: AtomicBool = AtomicBool::new(false);
/// The threads share the budgets, so that the log's growth does not depend on the number of cores.
static LIMITS: LazyLock<[Mutex<Limit>; Kind::ALL.len()]> =
    LazyLock::new(|| Kind::ALL.map(|kind| Mutex::new(Limit::new(kind))));
static SOURCE_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Opens the file for appending. Only the first call in a process has an effect.
pub(crate) fn start(path: &Path) -> io::Result<()> {
    let mut output = Output { file: open(path)?, path: path.to_owned(), is_failing: false };
    let (sender, messages) = sync_channel(QUEUED_MAX);
    if QUEUE.set(sender).is_ok() {
        protocol_compat::threads::spawn("audit", None, move || output.run(&messages))?;
    }
    Ok(())
}

pub(crate) fn is_enabled() -> bool {
    QUEUE.get().is_some()
}

/// Whether the name of a config suggests a value that the log must not have.
pub(crate) fn may_be_secret(config: &str) -> bool {
    let name = config.to_ascii_lowercase();
    ["password", "secret", "jaas", "ssl.", "sasl."].iter().any(|word| name.contains(word))
}

/// Records an event. `fields` returns a JSON object, and is called only if the log is enabled.
pub(crate) fn record(event: &'static str, fields: impl FnOnce() -> Value) {
    if is_enabled() {
        send(line(event, fields()));
    }
}

/// As [`record`], within the budgets of `source` and `kind`. The source's next line counts the
/// omitted events in `suppressed`.
pub(crate) fn record_limited(
    event: &'static str,
    kind: Kind,
    source: impl Hash,
    fields: impl FnOnce() -> Value,
) {
    if !is_enabled() {
        return;
    }
    let (key, mut limit) = (SOURCE_HASHER.hash_one(source), limit(kind));
    let admitted = limit.admit(key, monotonic(), |suppressed| {
        let mut fields = fields();
        fields["suppressed"] = json!((suppressed > 0).then_some(suppressed));
        line(event, fields)
    });
    // Only beside a line, because `events_dropped` is a line too.
    if let Some(line) = admitted {
        DROPPED.fetch_add(limit.take_unreported(), Ordering::Relaxed);
        send(line);
    }
}

fn limit(kind: Kind) -> MutexGuard<'static, Limit> {
    LIMITS[kind as usize].lock().unwrap_or_else(PoisonError::into_inner)
}

fn send(line: String) {
    if QUEUE.get().is_some_and(|queue| queue.try_send(Message::Line(line)).is_err()) {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits until the recorded events are written, or the disk has taken too long.
pub(crate) fn flush() {
    for kind in Kind::ALL {
        DROPPED.fetch_add(limit(kind).take_suppressed(), Ordering::Relaxed);
    }
    let (sender, done) = sync_channel(1);
    let Some(queue) = QUEUE.get() else { return };
    if queue.try_send(Message::Flush(sender)).is_err() || done.recv_timeout(FLUSH_TIMEOUT).is_err()
    {
        tracing::error!("the audit log is blocked: its last events are lost");
    }
}

/// Has the writer reopen a file that was moved, without waiting for the next event.
pub(crate) fn reopen() {
    let (sender, done) = sync_channel(1);
    if QUEUE.get().is_some_and(|queue| queue.try_send(Message::Flush(sender)).is_ok()) {
        let _ = done.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn line(event: &str, mut fields: Value) -> String {
    shorten(&mut fields);
    let mut object = json!({ "time": format!("{:.3}", jiff::Timestamp::now()), "event": event });
    if let (Value::Object(object), Value::Object(fields)) = (&mut object, fields) {
        object.extend(fields.into_iter().filter(|(_, value)| !value.is_null()));
    }
    format!("{}\n", escape::line(&object.to_string()))
}

/// Cuts long strings and arrays, and hides the logins in URLs.
fn shorten(value: &mut Value) {
    match value {
        Value::String(text) => {
            if let Cow::Owned(masked) = url_login::masked(text) {
                *text = masked;
            }
            if let Some((end, _)) = text.char_indices().nth(STRING_CHARS_MAX) {
                text.replace_range(end.., "...");
            }
        }
        Value::Array(items) => {
            if items.len() > ITEMS_MAX {
                items.truncate(ITEMS_MAX);
                items.push("...".into());
            }
            items.iter_mut().for_each(shorten);
        }
        Value::Object(fields) => fields.values_mut().for_each(shorten),
        _ => {}
    }
}

fn open(path: &Path) -> io::Result<File> {
    if path.as_os_str() == STANDARD_OUTPUT {
        return io::stdout().as_fd().try_clone_to_owned().map(File::from);
    }
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

struct Output {
    path: PathBuf,
    file: File,
    is_failing: bool,
}

/// Whether the latest write to the audit log failed.
pub(crate) fn is_failing() -> bool {
    IS_FAILING.load(Ordering::Relaxed)
}

impl Output {
    fn run(&mut self, messages: &Receiver<Message>) {
        while let Ok(first) = messages.recv() {
            let (mut text, mut waiting) = (String::new(), Vec::new());
            if self.is_failing {
                // The failed write may have left a part of a line.
                text.push('\n');
            }
            let mut events = DROPPED.swap(0, Ordering::Relaxed);
            if events > 0 {
                text += &line("events_dropped", json!({ "count": events }));
            }
            for message in std::iter::once(first).chain(messages.try_iter()).take(BATCH_MAX) {
                match message {
                    Message::Line(line) => {
                        text += &line;
                        events += 1;
                    }
                    Message::Flush(sender) => waiting.push(sender),
                }
            }
            let mut written = Err(io::Error::other(tasks::Failed));
            tasks::run_job(Task::AuditLog, || written = self.write(&text), drop);
            if let Err(error) = &written {
                DROPPED.fetch_add(events, Ordering::Relaxed);
                if !self.is_failing {
                    tracing::error!(%error, path = %self.path.display(), "failed to write the audit log");
                }
            }
            self.is_failing = written.is_err();
            IS_FAILING.store(self.is_failing, Ordering::Relaxed);
            for sender in waiting {
                let _ = sender.try_send(());
            }
        }
    }

    /// Reopens the file first if a log rotation has moved it.
    fn write(&mut self, text: &str) -> io::Result<()> {
        let current = self.file.metadata()?.ino();
        if !std::fs::metadata(&self.path).is_ok_and(|named| named.ino() == current) {
            self.file = open(&self.path)?;
        }
        // The file may be standard output, which the log shares.
        let mut rest = text.as_bytes();
        while let Some(lines) = rest.split_off(..whole_lines(rest)).filter(|it| !it.is_empty()) {
            self.file.write_all(lines)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_text_stays_one_bounded_json_string() {
        let name = "a\"\n\u{1b}\u{85}\u{2028}b";
        let text = line(
            "login",
            json!({ "user": name, "long": vec!["é".repeat(5_000); 200], "no": null }),
        );
        assert_eq!(text.lines().count(), 1);
        let parsed: Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!((&parsed["event"], &parsed["user"]), (&json!("login"), &json!(name)));
        let long = parsed["long"][0].as_str().expect("a string");
        assert_eq!(long.chars().count(), STRING_CHARS_MAX + 3);
        assert_eq!(parsed["long"].as_array().map(Vec::len), Some(ITEMS_MAX + 1));
        assert!(parsed.get("no").is_none());
    }

    #[test]
    fn a_rotated_file_is_reopened() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, old) = (dir.path().join("audit.log"), dir.path().join("audit.log.1"));
        let file = open(&path).expect("opened");
        let mut output = Output { path: path.clone(), file, is_failing: false };
        output.write("1\n").expect("written");
        std::fs::rename(&path, &old).expect("rotated");
        output.write("2\n").expect("written");
        let read = |path| std::fs::read_to_string(path).expect("read");
        assert_eq!([read(&old), read(&path)], ["1\n", "2\n"]);
    }
}
