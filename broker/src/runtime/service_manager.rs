//! Reports the node's state to systemd, by the `sd_notify` protocol. Without [`connect`], or
//! without `NOTIFY_SOCKET`, every function here does nothing.
//!
//! A start is complete when the node serves, or when it waits for something outside the process.
//! Otherwise `systemctl start` on a cluster's first machine would wait for the second one's.

use std::ffi::OsStr;
use std::fmt::Write;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use kelda_client::escape;
use rustix::time::{ClockId, clock_gettime};

use super::lock;

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
/// How long a message waits for room in the manager's queue.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// systemd drops a message of more than 4,096 bytes.
const STATUS_BYTES_MAX: usize = 1_024;

static MANAGER: OnceLock<Mutex<Manager>> = OnceLock::new();

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Starting,
    Started,
    Reloading,
    Stopping,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct State {
    stage: Stage,
    /// What the node does.
    activity: String,
    /// What it needs from outside the process.
    awaited: Option<String>,
    /// What the last reload left undone.
    reload_note: Option<String>,
}

impl State {
    fn finish_start(&mut self) {
        if self.stage == Stage::Starting {
            self.stage = Stage::Started;
        }
    }

    fn status(&self) -> String {
        let mut text = self.activity.clone();
        if self.stage != Stage::Stopping {
            text = self.awaited.as_ref().map_or(text, |it| format!("waiting for {it}"));
            text.extend(self.reload_note.iter().flat_map(|note| ["; ", note]));
        }
        let text = escape::line(&text);
        text[..text.floor_char_boundary(STATUS_BYTES_MAX)].to_owned()
    }

    /// The message for a manager that knows `known`. It is empty if there is no news.
    fn message(&self, known: &Self, monotonic: Duration) -> String {
        let mut message = match self.stage {
            stage if stage == known.stage => String::new(),
            Stage::Starting => String::new(),
            Stage::Started => "READY=1\n".to_owned(),
            Stage::Reloading => format!("RELOADING=1\nMONOTONIC_USEC={}\n", monotonic.as_micros()),
            Stage::Stopping => "STOPPING=1\n".to_owned(),
        };
        let status = self.status();
        if !message.is_empty() || status != known.status() {
            let _ = writeln!(message, "STATUS={status}");
        }
        message
    }
}

struct Manager {
    socket: UnixDatagram,
    address: SocketAddr,
    state: State,
    /// The last state that was delivered. The next message repeats what a lost one had.
    known: State,
    is_failing: bool,
}

impl Manager {
    fn open(name: &OsStr) -> io::Result<Self> {
        let address = match name.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            [b'/', ..] => SocketAddr::from_pathname(name)?,
            _ => return Err(io::Error::other("expected an absolute path, or @ and a name")),
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        let state = State::default();
        Ok(Self { socket, address, known: state.clone(), state, is_failing: false })
    }

    fn send(&mut self, message: &str) -> bool {
        let sent = self.socket.send_to_addr(message.as_bytes(), &self.address);
        if let (Err(error), false) = (&sent, self.is_failing) {
            tracing::warn!(%error, "failed to notify the service manager at {SOCKET_VARIABLE}");
        }
        self.is_failing = sent.is_err();
        sent.is_ok()
    }
}

fn socket_name() -> Option<std::ffi::OsString> {
    std::env::var_os(SOCKET_VARIABLE).filter(|name| !name.is_empty())
}

/// Whether a service manager expects this process to report its state.
pub(crate) fn is_present() -> bool {
    socket_name().is_some()
}

/// Enables the reports. A node also runs if its manager cannot be told.
pub(crate) fn connect() {
    let Some(name) = socket_name() else { return };
    match Manager::open(&name) {
        Ok(manager) => drop(MANAGER.set(Mutex::new(manager))),
        Err(error) => tracing::warn!(
            "cannot notify the service manager: {SOCKET_VARIABLE}={}: {error}",
            name.display()
        ),
    }
}

/// May block for [`SEND_TIMEOUT`], so a core must not call it.
fn update(change: impl FnOnce(&mut State)) {
    let Some(mut manager) = MANAGER.get().map(lock) else { return };
    change(&mut manager.state);
    let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    let message = manager.state.message(&manager.known, now);
    if !message.is_empty() && manager.send(&message) {
        manager.known = manager.state.clone();
    }
}

/// Sets the text that `systemctl status` shows.
pub(crate) fn status(activity: &str) {
    update(|state| (state.activity, state.awaited) = (activity.to_owned(), None));
}

/// Completes the start, because the node serves.
pub(crate) fn serving(activity: &str) {
    update(|state| {
        (state.activity, state.awaited) = (activity.to_owned(), None);
        state.finish_start();
    });
}

/// Reports what the node needs from other nodes or from an operator, which completes the start.
/// `None` ends the wait.
pub(crate) fn waiting_for(awaited: Option<String>) {
    update(|state| {
        if awaited.is_some() {
            state.finish_start();
        }
        state.awaited = awaited;
    });
}

/// Reports a reload around `reload`, which returns what it left undone.
pub(crate) fn reloading(reload: impl FnOnce() -> Option<String>) {
    let advance = |state: &mut State, from, to| {
        if state.stage == from {
            state.stage = to;
        }
    };
    update(|state| advance(state, Stage::Started, Stage::Reloading));
    let note = reload();
    update(|state| {
        advance(state, Stage::Reloading, Stage::Started);
        state.reload_note = note;
    });
}

/// Reports that the node has begun to stop.
pub(crate) fn stopping() {
    update(|state| (state.stage, state.activity) = (Stage::Stopping, "stopping".to_owned()));
}

/// Keeps the manager from killing a node that stops, for at least `time` from now.
pub(crate) fn extend_timeout(time: Duration) {
    if let Some(manager) = MANAGER.get() {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        lock(manager).send(&format!("EXTEND_TIMEOUT_USEC={micros}\n"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(stage: Stage, activity: &str) -> State {
        State { stage, activity: activity.to_owned(), ..State::default() }
    }

    #[test]
    fn a_message_has_only_the_news() {
        let message = |new: &State, known: &State| new.message(known, Duration::from_millis(7));
        let (starting, started) = (state(Stage::Starting, "a"), state(Stage::Started, "a"));
        assert_eq!(message(&starting, &State::default()), "STATUS=a\n");
        assert_eq!(message(&started, &starting), "READY=1\nSTATUS=a\n");
        assert_eq!(message(&started, &started), "");
        assert_eq!(
            message(&state(Stage::Reloading, "a"), &started),
            "RELOADING=1\nMONOTONIC_USEC=7000\nSTATUS=a\n"
        );
        let (awaited, reload_note) = (Some("b".to_owned()), Some("c".to_owned()));
        let waiting = State { awaited, reload_note, ..started.clone() };
        assert_eq!(message(&waiting, &started), "STATUS=waiting for b; c\n");
        let stopping = State { stage: Stage::Stopping, ..waiting };
        assert_eq!(message(&stopping, &starting), "STOPPING=1\nSTATUS=a\n");
    }

    #[test]
    fn a_status_stays_one_bounded_line() {
        let text = format!("a\nREADY=1\n{}", "€".repeat(5_000));
        let message = state(Stage::Starting, &text).message(&State::default(), Duration::ZERO);
        assert_eq!(message.lines().count(), 1);
        assert!(message.len() < 2 * STATUS_BYTES_MAX);
    }

    #[test]
    fn a_name_that_is_no_socket_is_refused() {
        for name in ["relative".to_owned(), "/a".repeat(200), format!("@{}", "a".repeat(200))] {
            assert!(Manager::open(name.as_ref()).is_err(), "{name}");
        }
    }
}
