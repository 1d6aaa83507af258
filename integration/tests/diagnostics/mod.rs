//! The commands that diagnose a cluster: `cluster status`, `doctor`, `group lag` and `timeline`.

mod doctor;
mod groups;
mod runbook;
mod startup;
mod status;

use std::process::Command;

use anyhow::{Context, Result};
use integration::harness::{Broker, build_kelda, free_port_pair};
use serde_json::Value;

/// The exit code and the output of a command.
#[derive(Debug)]
struct Run {
    code: i32,
    out: String,
    error: String,
}

impl Run {
    fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.out).with_context(|| format!("{self:?}"))
    }
}

/// Runs `kelda` with a command line that is split at spaces.
fn kelda(line: &str) -> Result<Run> {
    let mut command = Command::new(build_kelda());
    let output = command.args(line.split(' ')).env_remove("KAFKA_BOOTSTRAP_SERVERS").output()?;
    Ok(Run {
        code: output.status.code().context("killed")?,
        out: String::from_utf8(output.stdout)?,
        error: String::from_utf8(output.stderr)?,
    })
}

/// A broker with a second listener that advertises an unused port. Returns the broker, the real
/// address of that listener, and the advertised one.
fn misadvertised() -> (Broker, String, String) {
    let port = free_port_pair();
    let [real, wrong] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let broker = Broker::start_by(|own| {
        let first = format!("PLAINTEXT://127.0.0.1:{own}");
        let protocols = "PLAINTEXT:PLAINTEXT,OUTSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT";
        vec![
            ("listeners", format!("{first},OUTSIDE://{real},CONTROLLER://127.0.0.1:{}", own + 1)),
            ("advertised.listeners", format!("{first},OUTSIDE://{wrong}")),
            ("listener.security.protocol.map", protocols.to_owned()),
        ]
    });
    (broker, real, wrong)
}
