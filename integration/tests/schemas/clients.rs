//! The registry's stock clients from `integration/compat`, in each format, plain and secured.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use integration::harness::registry::Registry;
use integration::harness::{build_kelda, repository, run};

/// Includes the installation of a client.
const LIMIT: Duration = Duration::from_secs(900);

fn first_column(table: &str) -> Vec<&str> {
    let rows = table.lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|line| line.split('\t').next()).collect()
}

fn script(name: &str) -> Command {
    let mut command = Command::new(repository().join("integration/compat").join(name));
    command.env_remove("COMPAT_SECURITY").env_remove("KELDA_CLIENT_CONFIG");
    command
}

fn run_clients(registry: &Registry, address: &str, security: Option<&str>) -> Result<()> {
    let checks = first_column(include_str!("../../compat/registry-features.tsv"));
    let lines = |format| checks.iter().map(move |check| format!("{format}-{check}\tok"));
    let mut expected: Vec<_> = ["avro", "protobuf", "json"].into_iter().flat_map(lines).collect();
    expected.extend(security.map(|_| "access\tok".to_owned()));
    let mut failures = Vec::new();
    for client in first_column(include_str!("../../compat/registry-clients.tsv")) {
        let mut command = script("compat.sh");
        command.args([address, client]).env("COMPAT_REGISTRY", registry.url(1));
        let output = run(command.envs(security.map(|it| ("COMPAT_SECURITY", it))), LIMIT)?;
        if output.lines().skip(1).ne(&expected) {
            failures.push(output);
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[test]
fn stock_serializers_pass_in_plaintext() -> Result<()> {
    let registry = Registry::start(1, &[])?;
    run_clients(&registry, &registry.bootstrap(), None)
}

#[test]
fn stock_serializers_pass_with_tls_a_login_and_acls() -> Result<()> {
    let registry = Registry::start_secured(1, &[])?;
    let (mut login, directory) = (script("login.sh"), registry.file("login"));
    login.env("KELDA_BIN", build_kelda()).env("KAFKA_BOOTSTRAP_SERVERS", registry.bootstrap());
    run(login.args([&registry.file("ca.pem"), &directory]), LIMIT)?;
    registry.cluster.await_metadata()?;
    run_clients(&registry, registry.sasl_bootstrap(), Some(&directory))
}
