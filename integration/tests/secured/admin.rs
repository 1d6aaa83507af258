//! TLS and the login of the admin HTTP listener.

use std::io::{Read, Write};

use anyhow::Result;
use integration::harness::http;

use crate::node::{Node, Pki};

#[test]
fn metrics_need_tls_and_a_login_and_probes_need_only_tls() -> Result<()> {
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[
        ("kelda.admin.security.protocol", "SSL"),
        ("kelda.admin.username", "ops"),
        ("kelda.admin.password", "secret"),
    ]);
    node.start()?;
    let status = |path: &str, credentials: &str| -> Result<String> {
        let mut stream = node.raw("admin", &pki.client("SSL", &[])?)?.0;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: h\r\nAuthorization: {credentials}\r\n\r\n")?;
        stream.flush()?;
        let mut start = [0; 12];
        stream.read_exact(&mut start)?;
        Ok(String::from_utf8_lossy(&start[9..]).into_owned())
    };
    // "ops:secret" and "ops:secreu".
    let (right, wrong) = ("Basic b3BzOnNlY3JldA==", "Basic b3BzOnNlY3JldQ==");
    for (path, credentials, expected) in [
        ("/metrics", right, "200"),
        ("/metrics", wrong, "401"),
        ("/metrics", "Bearer b3BzOnNlY3JldA==", "401"),
        ("/groups/g/timeline", "", "401"),
        ("/livez/../metrics", "", "401"),
        ("/livez", "", "200"),
        ("/readyz", "", "200"),
    ] {
        assert_eq!(status(path, credentials)?, expected, "{path} {credentials}");
    }
    assert!(http::get(&node.address("admin"), "/livez").is_err());
    node.await_audit(&[("listener", "KELDA_ADMIN"), ("outcome", "failure")])
}
