//! Commands fail if a registry reports success for a change that it has not made.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use anyhow::Result;

use super::Shell;

const VERSION: &str = r#"{"subject":"s","version":2,"id":7,"schema":"\"int\""}"#;

/// Responds as a registry that keeps the level NONE and version 2 of subject `s`, and picks its ids.
fn respond(mut stream: &TcpStream) -> Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|it| !it.is_empty()));
    let length = head.iter().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    reader.read_exact(&mut vec![0; length.unwrap_or(0)])?;
    let words = Vec::from_iter(head.iter().take(1).flat_map(|it| it.split([' ', '?'])).take(2));
    let (status, body) = match words[..] {
        [_, "/config/s"] => (200, r#"{"compatibilityLevel":"NONE"}"#),
        [_, "/config"] => (200, r#"{"compatibilityLevel":"BACKWARD"}"#),
        ["DELETE", "/subjects/s"] => (200, "[1]"),
        ["GET", "/subjects/s/versions"] => (200, "[1,2]"),
        [_, path] if path.starts_with("/subjects/s/versions") => (200, VERSION),
        _ => (404, r#"{"error_code":40401}"#),
    };
    let head =
        format!("HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {}", body.len());
    Ok(stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?)
}

#[test]
fn a_change_that_the_registry_ignores_is_a_failure() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || listener.incoming().try_for_each(|stream| respond(&stream?)));
    for (line, reason) in [
        ("compatibility s --reset", "keeps NONE, although the default is BACKWARD"),
        ("register s - --id 42", "has ignored the id 42"),
        ("delete s", "has not deleted version 2"),
    ] {
        let line = format!("schema {line} --schema-registry http://{address}");
        Shell::new().says(&line, r#""int""#, 1, reason);
    }
    Ok(())
}
