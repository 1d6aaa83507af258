//! The shipped sample files, each loaded by the program that it is for.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use integration::harness::{build_kelda, eventually, free_port_pair, repository, run};
use integration::wire::{Client, create_topic};

use super::monitoring::Server;

fn in_repository(line: &str) -> Result<String> {
    let words: Vec<_> = line.split(' ').collect();
    run(
        Command::new(words[0]).args(&words[1..]).current_dir(repository()),
        Duration::from_secs(120),
    )
}

#[test]
fn promtool_accepts_the_config_and_tests_every_alert() -> Result<()> {
    in_repository("promtool check config --lint-fatal docs/ops/prometheus.yml")?;
    let checked = in_repository("promtool check rules --lint-fatal docs/ops/alerts.yml")?;
    in_repository("promtool test rules integration/tests/data/alert-tests.yml")?;
    let rules = fs::read_to_string(repository().join("docs/ops/alerts.yml"))?;
    let cases = fs::read_to_string(repository().join("integration/tests/data/alert-tests.yml"))?;
    let alerts: Vec<_> =
        rules.lines().filter_map(|it| it.trim().strip_prefix("- alert: ")).collect();
    assert!(checked.contains(&format!(" {} rules found", alerts.len())), "{checked}");
    for alert in alerts {
        for case in ["fires", "is quiet"] {
            assert!(cases.contains(&format!("name: {alert} {case}\n")), "untested: {alert} {case}");
        }
    }
    Ok(())
}

#[test]
fn systemd_accepts_the_unit() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("kelda.service");
    let unit = fs::read_to_string(repository().join("docs/ops/kelda.service"))?;
    fs::write(&path, unit.replace("/usr/local/bin/kelda", &build_kelda().to_string_lossy()))?;
    let output = Command::new("systemd-analyze").arg("verify").arg(path).output()?;
    // An unknown key or an invalid value is only a warning.
    let has_warning = String::from_utf8_lossy(&output.stderr).contains("kelda.service");
    assert!(output.status.success() && !has_warning, "{output:?}");
    Ok(())
}

#[test]
fn compose_accepts_every_profile() -> Result<()> {
    let has_plugin = in_repository("docker compose version").is_ok();
    let compose = if has_plugin { "docker compose" } else { "docker-compose" };
    for (options, expected) in [
        ("--profile cluster", "INTERNAL://kelda-3:19092"),
        ("--profile secure", "SASL_SSL://:9494"),
        ("--profile compat-secure", "https://localhost:8081"),
        ("--profile tiered", "endpoint=http://minio:9000"),
        ("--profile mirror", "KELDA_MIRROR_DIR"),
        ("-f integration/compat/kafka.yml --profile compat", "image: kelda-compat-kafka"),
    ] {
        let config = in_repository(&format!("{compose} -f docker-compose.yml {options} config"))?;
        assert!(config.contains(expected), "{config}");
    }
    Ok(())
}

#[test]
fn a_broker_serves_with_the_sample_properties() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let address = format!("127.0.0.1:{}", free_port_pair());
    let mut command = Command::new(build_kelda());
    command.arg("serve").arg(repository().join("docs/ops/server.properties"));
    command.args(["--override=log.dirs=data", "--override=kelda.admin.listener="]);
    command.arg(format!("--override=listeners=PLAINTEXT://{address}"));
    // Warnings about settings come from this logger.
    let server = Server::start(command.env("KELDA_LOG", "error,broker::cli=warn"), directory)?;
    create_topic(&mut eventually(|| Client::connect(&address))?, "sample", 1);
    assert_eq!(server.log()?, "");
    Ok(())
}
