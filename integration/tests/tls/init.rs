//! `kelda security init`: the generated files.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use integration::harness::{build_kelda, run};

use crate::support::assert_has;

const LIMIT: Duration = Duration::from_secs(120);

fn kelda(directory: &Path, line: &str) -> Command {
    let mut command = Command::new(build_kelda());
    command.current_dir(directory).args(line.split(' '));
    command
}

fn init(directory: &Path, options: &str) -> Result<String> {
    run(&kelda(directory, format!("security init out {options}").trim()), LIMIT)
}

#[test]
fn a_second_run_keeps_files_and_renewal_keeps_the_ca() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let (directory, out) = (temporary.path(), temporary.path().join("out"));
    let read = |name: &str| fs::read_to_string(out.join(name));
    init(
        directory,
        "--node a.example.com,[2001:db8::1]:9192 --alt-name kafka --install-dir /etc/kelda",
    )?;
    for secret in ["ca.key", "node-1/keystore.pem", "clients/admin/client.properties"] {
        assert_eq!(fs::metadata(out.join(secret))?.permissions().mode() & 0o077, 0, "{secret}");
    }
    let properties = read("node-2/server.properties")?;
    assert_has(&properties, "voters=1@a.example.com:9093,2@[2001:db8::1]:9193\n");
    assert_has(&properties, "ssl.keystore.location=/etc/kelda/keystore.pem\n");
    assert_has(&properties, "super.users=User:admin;User:node-1;User:node-2\n");

    let (ca, key) = (read("ca.pem")?, read("node-1/keystore.pem")?);
    fs::write(out.join("node-2/server.properties"), "edited")?;
    assert!(!init(directory, "")?.contains("Wrote"));
    init(directory, "--client app")?;
    assert_has(&read("clients/app/client.properties")?, "bootstrap.servers=a.example.com:9092,");
    assert_eq!(read("node-1/keystore.pem")?, key);
    init(directory, "--renew")?;
    assert_ne!(read("node-1/keystore.pem")?, key);
    assert_eq!((read("ca.pem")?, &*read("node-2/server.properties")?), (ca, "edited"));
    for check in [
        "-purpose sslserver -verify_hostname kafka node-1/keystore.pem",
        "-purpose sslserver -verify_ip 2001:db8::1 node-2/keystore.pem",
        "-purpose sslclient clients/app/keystore.pem",
    ] {
        let mut openssl = Command::new("openssl");
        openssl.current_dir(&out).args(["verify", "-x509_strict", "-CAfile", "ca.pem"]);
        run(openssl.args(check.split(' ')), LIMIT)?;
    }
    for (options, expected) in [
        ("--node other", "lists other nodes"),
        ("--node a:9092,a:9093", "overlap"),
        ("--node 0.0.0.0", "not a host name"),
        ("--node a:65535", "expected a port"),
        ("--client ../x", "letters, digits"),
        ("--client node-1", "reserved"),
    ] {
        assert_has(&init(directory, options).expect_err(options).to_string(), expected);
    }
    Ok(())
}
