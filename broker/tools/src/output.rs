//! Standard output of commands. Names and records come from other clients and are untrusted.

use std::borrow::Cow;
use std::io::{IsTerminal, Write, stdout};
use std::sync::LazyLock;

use kelda_client::escape;

/// Prints exactly one line, with control characters escaped.
#[macro_export]
macro_rules! say {
    ($($words:tt)*) => {
        $crate::output::print_line(&format!($($words)*))
    };
}

#[doc(hidden)]
pub fn print_line(line: &str) {
    print_raw(escape::line(line).as_bytes());
}

/// Prints a line unchanged. A closed pipe, as after `| head`, ends the process successfully.
pub(crate) fn print_raw(line: &[u8]) {
    if crate::progress::without_line(|| stdout().write_all(&[line, b"\n"].concat())).is_err() {
        std::process::exit(0);
    }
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
