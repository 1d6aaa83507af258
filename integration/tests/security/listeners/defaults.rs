//! What a node exposes before anyone has secured it.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, Result};
use integration::harness::{build_kelda, repository, root_can, run, skip, spawn_bound, wait_for};

use super::node::LIMIT;

/// The addresses on which a node listens, in a network namespace of its own.
fn addresses(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Vec<SocketAddr>> {
    let folder = tempfile::tempdir()?;
    let (log, data) = (folder.path().join("log"), folder.path().join("data"));
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"]);
    command.arg(build_kelda()).arg("serve").args(arguments).envs(variables.iter().copied());
    command.env("KELDA_TEST_LOG", &log).env("KELDA_LOG_DIRS", data);
    let mut node = spawn_bound(&command)?;
    let log = || fs::read_to_string(&log).unwrap_or_default();
    let started = wait_for(LIMIT, || log().contains("Kelda started").then_some(()));
    let mut list = Command::new("nsenter");
    let sockets = run(list.args(["-n", "-t", &node.id().to_string(), "ss", "-Hltn"]), LIMIT);
    node.kill()?;
    node.wait()?;
    started.with_context(log)?;
    let address = |line: &str| {
        let local = line.split_whitespace().nth(3).context("no address")?;
        Ok(local.replace('*', "[::]").parse()?)
    };
    sockets?.lines().map(address).collect()
}

#[test]
fn only_the_image_serves_other_machines_by_default() -> Result<()> {
    if !root_can("unshare", &["--net", "ss"]) {
        skip("needs root and network namespaces");
        return Ok(());
    }
    let sample = repository().join("docs/ops/server.properties").display().to_string();
    for arguments in [&[][..], &[&*sample]] {
        let addresses = addresses(arguments, &[])?;
        assert!(addresses.iter().any(|it| it.port() == 9092), "{addresses:?}");
        assert!(addresses.iter().all(|it| it.ip().is_loopback()), "{addresses:?}");
    }
    let image = fs::read_to_string(repository().join("Dockerfile"))?;
    let variables = image.lines().filter_map(|line| line.strip_prefix("ENV ")?.split_once('='));
    let of_image = addresses(&[], &Vec::from_iter(variables))?;
    for addresses in [of_image, addresses(&["--override", "kelda.bind.all.interfaces=true"], &[])?]
    {
        assert!(addresses.iter().any(|it| it.port() == 9092 && it.ip().is_unspecified()));
    }
    Ok(())
}

#[test]
fn compose_publishes_its_ports_on_loopback() -> Result<()> {
    let file = fs::read_to_string(repository().join("docker-compose.yml"))?;
    let lists = file.split("ports:\n").skip(1);
    let ports = lists.flat_map(|it| it.lines().map_while(|line| line.trim().strip_prefix("- ")));
    let ports = Vec::from_iter(ports);
    assert!(ports.len() > 10 && ports.iter().all(|it| it.starts_with("\"127.0.0.1:")), "{ports:?}");
    Ok(())
}
