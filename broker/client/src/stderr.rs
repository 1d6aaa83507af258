//! Standard error of commands.

/// As `eprintln!`, but a closed pipe or a full disk drops the line instead of causing a panic.
#[macro_export]
macro_rules! errln {
    ($($words:tt)*) => {{
        let line = $crate::url_login::masked(&format!($($words)*)).into_owned() + "\n";
        let _ = ::std::io::Write::write_all(&mut ::std::io::stderr(), line.as_bytes());
    }};
}
