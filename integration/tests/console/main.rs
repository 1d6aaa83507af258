//! The web console: over HTTP, and in headless Chromium.

mod access;
mod browser;
#[allow(dead_code, reason = "the security tests use the rest")]
#[path = "../security/listeners/node.rs"]
mod node;
mod records;
mod tour;

use anyhow::{Context, Result, ensure};
use integration::harness::http;

/// Logs in with a password, and returns the session's cookie.
fn log_in(admin: &str, user: &str, password: &str) -> Result<String> {
    let (origin, form) = (format!("http://{admin}"), format!("user={user}&password={password}"));
    let response = http::send(admin, "POST /console/login", &[("Origin", &origin)], &form)?;
    ensure!(response.status == 303, "status {}: {}", response.status, response.body);
    let cookie = response.head.lines().find_map(|line| line.strip_prefix("set-cookie: "));
    let (cookie, attributes) = cookie.and_then(|it| it.split_once(';')).context("no cookie")?;
    ensure!(attributes.contains("HttpOnly") && attributes.contains("SameSite"), "{attributes}");
    Ok(cookie.to_owned())
}

/// The body of a page under `/console`, which must have this status.
fn page(admin: &str, cookie: &str, path: &str, status: u16) -> Result<String> {
    let response = http::send(admin, &format!("GET /console{path}"), &[("Cookie", cookie)], "")?;
    ensure!(response.status == status, "{path}: status {}: {}", response.status, response.body);
    Ok(response.body)
}

fn contains_all(text: &str, parts: &[&str]) -> Result<()> {
    let missing: Vec<_> = parts.iter().filter(|part| !text.contains(**part)).collect();
    ensure!(missing.is_empty(), "{missing:?} is not in: {text}");
    Ok(())
}
