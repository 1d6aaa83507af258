//! Decides whether a request comes from this site, and under which principal it runs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use axum::http::{HeaderMap, Method, StatusCode, Version, header};

use crate::problem::Problem;
use crate::{Logins, Settings, Visitor};

/// A reverse proxy or a sidecar sets headers that start like this. Its address says nothing about
/// the browser's.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-envoy-", "x-forwarded-", "x-real-ip", "x-request-id"];

/// The principal of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum User {
    Anonymous,
    Certificate(String),
    Session(String),
}

impl User {
    /// The principal's name, without `User:`.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Anonymous => "ANONYMOUS",
            Self::Certificate(name) | Self::Session(name) => name,
        }
    }
}

fn text(headers: &HeaderMap, name: impl header::AsHeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// The host of the Host header, without port and brackets.
fn host(headers: &HeaderMap) -> &str {
    let authority = text(headers, header::HOST).unwrap_or_default();
    match authority.strip_prefix('[') {
        Some(rest) => rest.split_once(']').map_or("", |(host, _)| host),
        None => authority.split_once(':').map_or(authority, |(host, _)| host),
    }
}

/// The request's host, unless it is among `known`. A site can point its own DNS name at this node,
/// so a name must be known. It cannot do that with an IP address.
pub fn unknown_host<'a>(known: &[String], headers: &'a HeaderMap) -> Option<&'a str> {
    let host = host(headers);
    let mut names = known.iter().map(String::as_str).chain(["localhost"]);
    (host.parse::<IpAddr>().is_err() && !names.any(|name| name.eq_ignore_ascii_case(host)))
        .then_some(host)
}

/// Rejects a request that another site made the browser send.
pub(crate) fn check_site(
    settings: &Settings,
    method: &Method,
    headers: &HeaderMap,
) -> Result<(), Problem> {
    if let Some(host) = unknown_host(&settings.hosts, headers) {
        let detail = format!("To use the name \"{host}\", add it to kelda.console.hosts.");
        return Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, "Unknown host name", detail));
    }
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    let has_own_origin = text(headers, header::ORIGIN).map_or(is_read, |origin| {
        let authorities = origin.split_once("://").zip(text(headers, header::HOST));
        authorities.is_some_and(|((_, origin), own)| origin.eq_ignore_ascii_case(own))
    });
    let is_foreign = matches!(text(headers, "sec-fetch-site"), Some("cross-site" | "same-site"));
    let is_link = is_read && text(headers, "sec-fetch-dest") == Some("document");
    if has_own_origin && (!is_foreign || is_link) {
        return Ok(());
    }
    let detail = "The request did not come from a page of this console. A reverse proxy must \
        pass the Host header on unchanged, and a script must send an Origin header with a POST.";
    Err(Problem::new(StatusCode::FORBIDDEN, "Cross-site request", detail))
}

impl Visitor {
    /// Whether the client runs on this machine, and not behind a proxy.
    #[must_use]
    pub fn is_local(&self, version: Version, headers: &HeaderMap) -> bool {
        // Sidecars connect from other addresses of 127.0.0.0/8.
        let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
        let is_loopback = |address: IpAddr| loopback.contains(&address.to_canonical());
        let is_of_proxy = |name: &str| PROXY_HEADERS.iter().any(|it| name.starts_with(it));
        let host = host(headers);
        is_loopback(self.address.ip())
            && (host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(is_loopback))
            && !headers.keys().any(|name| is_of_proxy(name.as_str()))
            // No browser uses this version. nginx does, and adds no header of its own by default.
            && version != Version::HTTP_10
    }

    /// Whether a login would cross the network in clear text, although clients use TLS.
    #[must_use]
    pub fn must_use_tls(&self, headers: &HeaderMap) -> bool {
        let is_forwarded_in_clear =
            text(headers, "x-forwarded-proto").is_some_and(|it| it.eq_ignore_ascii_case("http"));
        self.clients_use_tls && !self.is_tls && (!self.is_on_this_machine || is_forwarded_in_clear)
    }
}

/// The principal of a request without a session, if it gets one.
pub(crate) fn user(
    settings: &Settings,
    logins: Logins,
    visitor: &Visitor,
    is_local: bool,
) -> Option<User> {
    if let Some(name) = &visitor.certificate {
        return Some(User::Certificate(name.clone()));
    }
    // The admin login is for monitoring. It must not read what the listeners protect.
    let is_trusted = visitor.has_admin_login || is_local;
    (settings.is_open || (logins == Logins::None && is_trusted)).then_some(User::Anonymous)
}

/// Explains a refusal on a node that has no password login.
pub(crate) fn refusal(logins: Logins) -> Problem {
    let (title, detail) = match logins {
        Logins::None => (
            "The console is served only on loopback",
            "This cluster has no authentication. Open the console on the broker's own machine or \
             through an SSH tunnel, set kelda.admin.username and kelda.admin.password, or serve \
             everyone with kelda.console.access=open.",
        ),
        Logins::Passwords | Logins::Other => (
            "A client certificate is required",
            "No listener of this broker accepts a password alone. Set \
             kelda.admin.security.protocol=SSL and \
             listener.name.kelda_admin.ssl.client.auth=requested, and install your certificate in \
             the browser.",
        ),
    };
    Problem::new(StatusCode::FORBIDDEN, title, detail)
}

pub(crate) fn needs_https(headers: &HeaderMap) -> Problem {
    let detail = format!(
        "This cluster uses TLS, so it accepts no password from another machine without it. Open \
         https://{}/console.",
        text(headers, header::HOST).unwrap_or_default()
    );
    Problem::new(StatusCode::FORBIDDEN, "HTTPS is required", detail)
}

pub(crate) fn actions_off() -> Problem {
    let detail = "This broker's console is read-only. `kelda.console.actions=loopback` enables \
        changes for browsers on its own machine, and `on` for all of its users.";
    Problem::new(StatusCode::FORBIDDEN, "Actions are off", detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(is_open: bool) -> Settings {
        Settings { node_id: 1, bootstrap: String::new(), is_open, hosts: vec!["kafka1".into()] }
    }

    /// Parses `name=value name=value`.
    fn headers(text: &'static str) -> HeaderMap {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    fn visitor(address: &str) -> Visitor {
        let address: std::net::SocketAddr = address.parse().unwrap();
        Visitor {
            address,
            is_tls: false,
            is_on_this_machine: address.ip().to_canonical().is_loopback(),
            clients_use_tls: false,
            certificate: None,
            has_admin_login: false,
        }
    }

    #[test]
    fn a_login_from_another_machine_needs_tls_if_clients_use_it() {
        let (local, remote) = ("127.0.0.1:1", "192.0.2.1:1");
        for (address, text, clients_use_tls, is_tls, expected) in [
            (remote, "", true, false, true),
            (remote, "x-forwarded-proto=https origin=https://kafka1", true, false, true),
            (remote, "", true, true, false),
            (remote, "", false, false, false),
            (local, "", true, false, false),
            (local, "x-forwarded-proto=https", true, false, false),
            (local, "x-forwarded-proto=http", true, false, true),
        ] {
            let visitor = Visitor { is_tls, clients_use_tls, ..visitor(address) };
            assert_eq!(visitor.must_use_tls(&headers(text)), expected, "{visitor:?} {text}");
        }
    }

    #[test]
    fn other_sites_are_rejected() {
        for (method, text, expected) in [
            (Method::GET, "host=localhost:9404", 200),
            (Method::GET, "host=KAFKA1", 200),
            (Method::GET, "host=[::1]:9404", 200),
            (Method::GET, "host=192.0.2.1:9404", 200),
            (Method::GET, "", 421),
            (Method::GET, "host=localhost.example", 421),
            (Method::GET, "host=kafka1:1 origin=http://kafka1:2", 403),
            (Method::GET, "host=kafka1 sec-fetch-site=cross-site sec-fetch-dest=image", 403),
            (Method::GET, "host=kafka1 sec-fetch-site=cross-site sec-fetch-dest=document", 200),
            (Method::POST, "host=kafka1", 403),
            (Method::POST, "host=kafka1 origin=null", 403),
            (Method::POST, "host=kafka1:1 origin=https://kafka1:1", 200),
        ] {
            let checked = check_site(&settings(false), &method, &headers(text));
            assert_eq!(checked.map_or_else(|it| it.status.as_u16(), |()| 200), expected, "{text}");
        }
    }

    #[test]
    fn anonymous_access_needs_loopback_or_the_admin_login_and_a_cluster_without_logins() {
        let (local, remote) = ("[::ffff:127.0.0.1]:1", "192.0.2.1:1");
        for (address, text, has_admin_login, logins, is_open, is_served) in [
            (local, "host=localhost", false, Logins::None, false, true),
            (local, "host=kafka1", false, Logins::None, false, false),
            (local, "host=localhost x-forwarded-for=192.0.2.1", false, Logins::None, false, false),
            (local, "host=localhost", true, Logins::Passwords, false, false),
            (local, "host=localhost", true, Logins::Other, false, false),
            (remote, "host=localhost", false, Logins::None, false, false),
            (remote, "host=kafka1", true, Logins::None, false, true),
            (remote, "host=kafka1", false, Logins::Passwords, true, true),
        ] {
            let visitor = Visitor { has_admin_login, ..visitor(address) };
            let is_local = visitor.is_local(Version::HTTP_11, &headers(text));
            let found = user(&settings(is_open), logins, &visitor, is_local);
            assert_eq!(found, is_served.then_some(User::Anonymous), "{visitor:?} {text}");
        }
    }
}
