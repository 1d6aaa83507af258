//! Just enough HTTP to ask a broker how it is.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// An answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HttpAnswer {
    /// Its status code.
    pub status: u16,
    /// Its head as it came.
    pub head: String,
    /// Its body.
    pub body: String,
}

/// Gets a path from HOST:PORT.
///
/// # Errors
/// There is no answer, or it is not HTTP.
pub fn get(address: &str, path: &str) -> std::io::Result<HttpAnswer> {
    ask(address, &format!("GET {path}"), "")
}

/// Puts JSON to a path of HOST:PORT.
///
/// # Errors
/// There is no answer, or it is not HTTP.
pub fn put(address: &str, path: &str, json: &str) -> std::io::Result<HttpAnswer> {
    ask(address, &format!("PUT {path}"), json)
}

/// Sends a POST request without a body to a path of HOST:PORT.
///
/// # Errors
/// There is no response, or it is not HTTP.
pub fn post(address: &str, path: &str) -> std::io::Result<HttpAnswer> {
    ask(address, &format!("POST {path}"), "")
}

fn ask(address: &str, what: &str, json: &str) -> std::io::Result<HttpAnswer> {
    send(address, what, &[("Content-Type", "application/json")], json)
}

/// Sends `METHOD PATH` to HOST:PORT, which is also the Host header unless `headers` has one.
///
/// # Errors
/// There is no response, or it is not HTTP.
pub fn send(
    address: &str,
    what: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> std::io::Result<HttpAnswer> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let host = headers.iter().all(|(name, _)| *name != "Host").then_some(("Host", address));
    let lines = host.iter().chain(headers).map(|(name, value)| format!("{name}: {value}\r\n"));
    let (lines, length) = (lines.collect::<String>(), body.len());
    let request = format!(
        "{what} HTTP/1.1\r\n{lines}Connection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let bad = || std::io::Error::other(format!("no HTTP answer: {text:?}"));
    let (head, body) = text.split_once("\r\n\r\n").ok_or_else(bad)?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or_else(bad)?;
    let is_chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
    let body = if is_chunked { join_chunks(body) } else { Some(body.to_owned()) };
    let body = body.ok_or_else(|| std::io::Error::other("the response is incomplete"))?;
    Ok(HttpAnswer { status, head: head.to_owned(), body })
}

/// `None` unless the body ends with the last chunk.
fn join_chunks(mut rest: &str) -> Option<String> {
    let mut body = String::new();
    loop {
        let (size, after) = rest.split_once("\r\n")?;
        let (chunk, after) = after.split_at_checked(usize::from_str_radix(size, 16).ok()?)?;
        if chunk.is_empty() {
            return Some(body);
        }
        body.push_str(chunk);
        rest = after.strip_prefix("\r\n")?;
    }
}
