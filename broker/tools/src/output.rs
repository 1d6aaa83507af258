//! Standard output of commands. Names and records come from other clients and are untrusted.

use std::borrow::Cow;
use std::io::{ErrorKind, IsTerminal, Write, stdout};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use kelda_client::escape;

static EXITS_AT_CLOSED_PIPE: AtomicBool = AtomicBool::new(false);

/// Prints exactly one line, with control characters escaped.
#[macro_export]
macro_rules! say {
    ($($words:tt)*) => {
        $crate::output::print_line(&format!($($words)*))
    };
}

/// Prints a line with its control characters escaped.
pub fn print_line(line: &str) {
    print_raw(escape::line(line).as_bytes());
}

/// Prints a line unchanged. After a closed pipe, as from `| head`, the command continues, so that
/// it finishes its changes and keeps its exit code. Any other error ends the process.
pub(crate) fn print_raw(line: &[u8]) {
    match crate::progress::without_line(|| stdout().write_all(&[line, b"\n"].concat())) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            errln!("kelda: cannot write to standard output: {error}");
            std::process::exit(1)
        }
        Err(_) if EXITS_AT_CLOSED_PIPE.load(Ordering::Relaxed) => std::process::exit(0),
        _ => {}
    }
}

/// For a command whose only result is its long output.
pub(crate) fn exit_at_closed_pipe() {
    EXITS_AT_CLOSED_PIPE.store(true, Ordering::Relaxed);
}

/// A key, value or header as it is printed: escaped on a terminal, unchanged in a pipe or file.
pub(crate) fn payload(bytes: &[u8]) -> Cow<'_, [u8]> {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| stdout().is_terminal());
    if *IS_TERMINAL {
        escape::lines(&String::from_utf8_lossy(bytes)).into_bytes().into()
    } else {
        bytes.into()
    }
}
