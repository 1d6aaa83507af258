//! Asks a broker's admin port.

use std::io::{ErrorKind, Read, Write};
use std::time::Duration;

use kelda_client::client::host_and_port;
use kelda_client::error::CliError;
use kelda_client::transport;

/// The default port of `kelda.admin.listener`.
pub(super) const DEFAULT_PORT: u16 = 9404;
const WITHIN: Duration = Duration::from_secs(5);
/// Largest answer that is read.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// The status and body of an answer.
pub(super) fn get(admin: &str, path: &str) -> Result<(u16, String), CliError> {
    let admin = &host_and_port(admin, DEFAULT_PORT);
    let asked = ask(admin, path).map_err(|error| {
        CliError::Unhealthy(match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                format!("request to {admin} timed out after {WITHIN:?}")
            }
            _ => format!(
                "{admin}: {error}; check that kelda.admin.listener is enabled, and pass its address with --admin HOST:PORT"
            ),
        })
    })?;
    let (head, body) = asked.split_once("\r\n\r\n").unwrap_or((&asked, ""));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
    Ok((status, body.to_owned()))
}

fn ask(admin: &str, path: &str) -> std::io::Result<String> {
    let mut stream = transport::connect(admin, WITHIN)?;
    // Of version 1.0, so that the body comes in one piece.
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {admin}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer)?;
    Ok(answer)
}

/// A name as one segment of a path.
pub(super) fn escape(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_are_one_segment() {
        assert_eq!(super::escape("a/b c-ä"), "a%2Fb%20c%2D%C3%A4");
    }
}
