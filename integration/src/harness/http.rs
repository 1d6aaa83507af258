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
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let length = json.len();
    write!(
        stream,
        "{what} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{json}"
    )?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let bad = || std::io::Error::other(format!("no HTTP answer: {text:?}"));
    let (head, body) = text.split_once("\r\n\r\n").ok_or_else(bad)?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or_else(bad)?;
    Ok(HttpAnswer { status, head: head.to_owned(), body: body.to_owned() })
}
