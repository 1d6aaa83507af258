//! The login form and the session cookie.

use axum::http::{HeaderMap, header};
use maud::{Markup, html};

use crate::sessions::LIFETIME;

/// Browsers send a cookie to every port of a host, so each node has a name of its own.
fn cookie_name(node_id: i32) -> String {
    format!("kelda_console_{node_id}")
}

/// The session token of a request.
pub(crate) fn token(node_id: i32, headers: &HeaderMap) -> Option<&str> {
    let lines = headers.get_all(header::COOKIE).into_iter().filter_map(|it| it.to_str().ok());
    let mut cookies = lines.flat_map(|it| it.split(';')).filter_map(|it| it.trim().split_once('='));
    cookies.find(|(name, _)| *name == cookie_name(node_id)).map(|(_, token)| token)
}

/// The value of Set-Cookie. An empty token deletes the cookie.
pub(crate) fn cookie(node_id: i32, token: &str, is_https: bool) -> String {
    let seconds = if token.is_empty() { 0 } else { LIFETIME.as_secs() };
    let secure = if is_https { "; Secure" } else { "" };
    let name = cookie_name(node_id);
    format!("{name}={token}; Path=/console; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}")
}

/// The page to show after a login. It is never one of another site.
pub(crate) fn destination(next: &str) -> &str {
    let is_page = next.starts_with("/console") && !next.starts_with("/console/log");
    if is_page && next.bytes().all(|byte| byte.is_ascii_graphic()) { next } else { "/console" }
}

/// `is_exposed` says that the password would cross the network without TLS.
pub(crate) fn form(next: &str, has_failed: bool, is_exposed: bool) -> Markup {
    html! {
        form.card.login method="post" action="/console/login" {
            h1 { "Log in" }
            p.muted { "Use your Kafka user name and password. You will see what your ACLs allow." }
            @if has_failed { p.notice.bad role="alert" { "Wrong user name or password." } }
            @if is_exposed {
                p.notice.warn {
                    "This broker does not encrypt the connection. Set "
                    code { "kelda.admin.security.protocol=SSL" } " to protect passwords."
                }
            }
            label { "User name" input name="user" autocomplete="username" required autofocus; }
            label {
                "Password"
                input name="password" type="password" autocomplete="current-password" required;
            }
            input type="hidden" name="next" value=(destination(next));
            button.primary { "Log in" }
        }
    }
}
