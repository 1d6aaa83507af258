//! Mirrors between real processes, through `kelda mirror`.

mod access;
mod audit;
mod clients;
mod consent;
mod contents;
mod deletions;
mod drills;
#[cfg(feature = "kafka")]
mod features;
mod gateway;
mod grants;
mod hosted;
mod iam;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "kafka")]
mod kfake;
mod life;
mod logins;
mod managed;
mod manual;
mod meaning;
mod omissions;
mod positions;
mod refusals;
mod relay;
mod released;
mod returns;
mod schemas;
mod secrets;
mod service;
#[cfg(feature = "kafka")]
mod standby;
#[cfg(feature = "kafka")]
mod waves;

use std::fs;
use std::process::{Command, Output};

use integration::harness::{Broker, Kind, build_kelda, free_port_pair, wait_for};
use integration::wire::Client;
use integration::wire::router::Router;
use serde_json::Value;
use tempfile::TempDir;

const LIMIT: std::time::Duration = std::time::Duration::from_secs(120);

/// A Kelda broker that has the file of a mirror named `old`.
struct Site {
    broker: Broker,
    files: TempDir,
    admin: String,
}

fn text(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it)).concat()
}

fn kelda(address: &str, line: &str) -> Output {
    let mut command = Command::new(build_kelda());
    command.args(line.split(' ')).args(["-b", address]).env_remove("KELDA_CLIENT_CONFIG");
    command.output().expect("kelda runs")
}

#[track_caller]
fn succeed(address: &str, line: &str) -> String {
    let output = kelda(address, line);
    assert!(output.status.success(), "kelda {line}: {}", text(&output));
    text(&output)
}

impl Site {
    fn start(settings: &[(&str, &str)]) -> Self {
        Self::new(Broker::start_kind, settings)
    }

    fn new(make: fn(Kind, &[(&str, &str)]) -> Broker, settings: &[(&str, &str)]) -> Self {
        let (files, admin) =
            (TempDir::new().expect("a directory"), format!("127.0.0.1:{}", free_port_pair()));
        let id = protocol_compat::ids::TopicId(protocol_compat::ids::Uuid::new_v4())
            .to_string()
            .replace('-', "A");
        let own = [
            ("kelda.mirror.dir", files.path().to_str().expect("text")),
            ("kelda.admin.listener", &admin),
            ("kelda.cluster.id", &id),
            ("auto.create.topics.enable", "false"),
        ];
        Self { broker: make(Kind::Kelda, &[&own, settings].concat()), files, admin }
    }

    /// Writes the mirror's file.
    fn point_at(&self, address: &str, more: &str) {
        self.link("old", address, more);
    }

    /// Writes the file of a mirror with another name.
    fn link(&self, name: &str, address: &str, more: &str) {
        let new = self.files.path().join("new");
        let path = self.files.path().join(format!("{name}.properties"));
        fs::write(&new, format!("bootstrap.servers={address}\n{more}")).expect("a file");
        fs::rename(new, path).expect("renamed");
    }

    fn address(&self) -> String {
        self.broker.address()
    }

    fn client(&self) -> Client {
        self.broker.connect()
    }

    fn router(&self) -> Router {
        Router::new(vec![self.address()])
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        succeed(&self.address(), line)
    }

    /// Runs a command that must end with this code, and returns its output.
    #[track_caller]
    fn fail(&self, line: &str, code: i32) -> String {
        let output = kelda(&self.address(), line);
        assert_eq!(output.status.code(), Some(code), "kelda {line}: {}", text(&output));
        text(&output)
    }

    /// Waits until the status has this text.
    #[track_caller]
    fn await_status(&self, wanted: &str) {
        let mut status = String::new();
        let found = wait_for(LIMIT, || {
            status = text(&kelda(&self.address(), "mirror status old"));
            status.contains(wanted).then_some(())
        });
        assert!(found.is_some(), "no {wanted:?} in:\n{status}");
    }

    #[track_caller]
    fn await_copy(&self) {
        let mut output = String::new();
        let is_copied = wait_for(LIMIT, || {
            let ended = kelda(&self.address(), "mirror status old --wait");
            output = text(&ended);
            ended.status.success().then_some(())
        });
        assert!(is_copied.is_some(), "{output}");
    }

    fn status(&self) -> Value {
        let all: Value =
            serde_json::from_slice(&kelda(&self.address(), "mirror status old --json").stdout)
                .expect("JSON");
        all[0].clone()
    }
}

/// The offsets and values that a consumer gets with `read_committed`.
fn committed(client: &mut Client, topic: &str, partition: i32) -> Vec<(i64, Option<Vec<u8>>)> {
    client.committed_records(topic, partition).into_iter().map(|it| (it.offset, it.value)).collect()
}
