//! The nodes of an operator episode, and the operator's means: `kelda` commands and a shell.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use super::retry;
use crate::harness::{Broker, Cluster, LoopDisk, build_kelda, http, spawn_bound};
use crate::wire::Client;

/// The user `nobody`.
const SERVICE_USER: u32 = 65_534;

/// How a command ended.
pub(super) struct Output {
    pub(super) code: Option<i32>,
    /// Standard output, followed by standard error.
    pub(super) text: String,
}

impl Output {
    /// The text, if the command exited with `code`.
    pub(super) fn exited(self, code: i32) -> Result<String> {
        ensure!(self.code == Some(code), "exit code {:?}, not {code}:\n{}", self.code, self.text);
        Ok(self.text)
    }
}

/// Node ids start at 1. Paths are relative to a node's folder, in which `data` is the log directory.
pub(super) struct Nodes {
    pub(super) cluster: Cluster,
    /// The length of each node's log at its last start.
    log_starts: Vec<usize>,
    /// Unmounted before the folders are removed.
    pub(super) disks: Vec<LoopDisk>,
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.disks.clear();
    }
}

fn index(id: i32) -> usize {
    usize::try_from(id - 1).expect("node ids start at 1")
}

impl Nodes {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { log_starts: vec![0; cluster.nodes.len()], cluster, disks: Vec::new() }
    }

    pub(super) fn ids(&self) -> Vec<i32> {
        (1..).take(self.cluster.nodes.len()).collect()
    }

    pub(super) fn is_single(&self) -> bool {
        self.cluster.nodes.len() == 1
    }

    pub(super) fn node(&self, id: i32) -> &Broker {
        &self.cluster.nodes[index(id)]
    }

    pub(super) fn path(&self, id: i32, relative: &str) -> PathBuf {
        self.node(id).settings().with_file_name(relative)
    }

    /// Changes a setting of every node for its next start.
    pub(super) fn set_all(&self, name: &str, value: &str) {
        self.cluster.nodes.iter().for_each(|node| node.set(name, value));
    }

    pub(super) fn set_log_dirs(&self, id: i32, dirs: &[&str]) {
        let paths: Vec<_> =
            dirs.iter().map(|dir| self.path(id, dir).display().to_string()).collect();
        self.node(id).set("log.dirs", &paths.join(","));
    }

    /// Starts processes without waiting for them.
    pub(super) fn spawn(&mut self, ids: &[i32]) {
        eprintln!("  start {ids:?}");
        for id in ids {
            self.log_starts[index(*id)] = self.node(*id).log().len();
            self.cluster.node(*id).spawn();
        }
    }

    /// Starts nodes and waits until each serves.
    pub(super) fn start(&mut self, ids: &[i32]) -> Result<()> {
        self.spawn(ids);
        ids.iter().try_for_each(|id| self.await_serving(*id))
    }

    pub(super) fn await_serving(&mut self, id: i32) -> Result<()> {
        match self.await_start(id)? {
            None => Ok(()),
            Some(refusal) => bail!("node {id} refused to start: {refusal}"),
        }
    }

    /// Waits until a node serves or exits. Returns the end of its log if it exited.
    pub(super) fn await_start(&mut self, id: i32) -> Result<Option<String>> {
        let serves = retry(|| {
            if !self.cluster.node(id).is_running() {
                return Ok(false);
            }
            ensure!(self.serves(id), "no metadata");
            Ok(true)
        });
        let serves = serves.with_context(|| format!("node {id} neither serves nor exits"))?;
        Ok((!serves).then(|| self.refusal(id)))
    }

    pub(super) fn serves(&self, id: i32) -> bool {
        let client = Client::connect(&self.node(id).address());
        let client = client.and_then(|it| it.with_patience(Duration::from_secs(2)));
        client.is_ok_and(|mut it| it.metadata_has_brokers())
    }

    /// Waits until a node that may have no quorum accepts connections from other voters.
    pub(super) fn await_controller_port(&self, id: i32) -> Result<()> {
        retry(|| Client::connect(&self.node(id).controller())).map(drop)
    }

    /// Collects a node that exited, and returns the end of its log.
    pub(super) fn refusal(&mut self, id: i32) -> String {
        self.cluster.node(id).wait();
        let log = self.log(id);
        let lines: Vec<_> = log.lines().filter(|line| !line.contains(" INFO ")).collect();
        let refusal = lines[lines.len().saturating_sub(4)..].join("\n");
        eprintln!("  node {id} exited: {}", lines.last().unwrap_or(&""));
        refusal
    }

    /// Waits until a node that was started is healthy, exits or needs an operator. Returns
    /// what the node reports in the last two cases.
    pub(super) fn await_verdict(&mut self, id: i32) -> Result<Option<String>> {
        if let Some(refusal) = self.await_start(id)? {
            return Ok(Some(refusal));
        }
        retry(|| {
            if !self.cluster.node(id).is_running() {
                return Ok(Some(self.refusal(id)));
            }
            let health = http::get(self.cluster.pages(id), "/healthz")?;
            // A member of a cluster repairs an offline replica by itself.
            let needs_operator = |line: &str| self.is_single() || line.starts_with("log directory");
            if health.body.lines().any(|line| line.contains("is offline") && needs_operator(line)) {
                eprintln!("  node {id} reports: {}", health.body.trim().replace('\n', "; "));
                return Ok(Some(health.body));
            }
            ensure!(health.status == 200, "node {id} is unhealthy: {}", health.body.trim());
            Ok(None)
        })
    }

    /// Stops those of the nodes that run with SIGTERM, one after another.
    pub(super) fn stop(&mut self, ids: &[i32]) {
        eprintln!("  stop {ids:?}");
        let running = ids.iter().filter(|id| self.node(**id).pid().is_some());
        for id in running.copied().collect::<Vec<_>>() {
            self.cluster.node(id).stop();
        }
    }

    /// Kills nodes at the same instant.
    pub(super) fn kill(&mut self, ids: &[i32]) {
        eprintln!("  kill {ids:?}");
        ids.iter().for_each(|id| self.cluster.node(*id).freeze());
        ids.iter().for_each(|id| self.cluster.node(*id).kill());
    }

    /// What a node has logged since its last start.
    pub(super) fn log(&self, id: i32) -> String {
        self.node(id).log().get(self.log_starts[index(id)]..).unwrap_or_default().to_owned()
    }

    /// Waits until a node has logged `text` since its last start, and returns the line.
    pub(super) fn await_log(&self, id: i32, text: &str) -> Result<String> {
        retry(|| {
            let line = self.log(id).lines().find(|line| line.contains(text)).map(str::to_owned);
            line.with_context(|| format!("node {id} did not log `{text}`"))
        })
    }

    /// Waits until `kelda health` prints `text`, and returns the output.
    pub(super) fn await_health(&self, id: i32, text: &str) -> Result<String> {
        let admin = self.cluster.pages(id);
        retry(|| {
            let body = http::get(admin, "/healthz")?.body;
            ensure!(body.contains(text), "node {id} reports `{}`, not `{text}`", body.trim());
            let output = self.kelda(id, &format!("health --admin {admin}"))?.text;
            ensure!(output.contains(text), "`kelda health` prints `{output}`, not `{text}`");
            Ok(output)
        })
    }

    /// Waits until every node is healthy and every ISR is full. No node may exit or panic.
    pub(super) fn await_healthy(&mut self) -> Result<()> {
        let (ids, router) = (self.ids(), self.cluster.router());
        let exited = retry(|| {
            if let Some(id) = ids.iter().find(|id| !self.cluster.node(**id).is_running()) {
                return Ok(Some(*id));
            }
            for id in &ids {
                let health = http::get(self.cluster.pages(*id), "/healthz")?;
                ensure!(health.status == 200, "node {id} is unhealthy: {}", health.body.trim());
            }
            router.all_in_sync().map(|()| None)
        })?;
        if let Some(id) = exited {
            bail!("node {id} exited: {}", self.refusal(id));
        }
        let panicked = ids.iter().find(|id| self.node(**id).has_logged("panicked at"));
        panicked.map_or(Ok(()), |id| bail!("node {id} panicked"))
    }

    /// Runs `kelda` in a node's folder. No argument may contain a space.
    pub(super) fn kelda(&self, id: i32, arguments: &str) -> Result<Output> {
        eprintln!("  {id}$ kelda {arguments}");
        self.run(id, build_kelda(), arguments.split(' '))
    }

    /// Runs a client command of `kelda` with this node as the bootstrap server.
    pub(super) fn admin(&self, id: i32, arguments: &str) -> Result<Output> {
        self.kelda(id, &format!("{arguments} -b {}", self.node(id).address()))
    }

    /// Runs a shell command that must succeed in a node's folder, and returns its output.
    pub(super) fn shell(&self, id: i32, script: &str) -> Result<String> {
        eprintln!("  {id}$ {script}");
        self.run(id, "sh", ["-ec", script])?.exited(0)
    }

    fn run<'a>(
        &self,
        id: i32,
        program: impl AsRef<OsStr>,
        arguments: impl IntoIterator<Item = &'a str>,
    ) -> Result<Output> {
        let mut command = Command::new("timeout");
        command.arg("120").arg(program).args(arguments).current_dir(self.path(id, "."));
        let output = spawn_bound(&command)?.wait_with_output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        Ok(Output { code: output.status.code(), text })
    }

    /// As root, makes a node run as a service user while the operator stays root.
    pub(super) fn run_as_service_user(&mut self, id: i32) -> Result<()> {
        if !rustix::process::geteuid().is_root() {
            return Ok(());
        }
        // The service user may lack access to the binary's directory, so root opens the binary.
        let script = format!(
            "#!/bin/sh\nexec setpriv --reuid {SERVICE_USER} --regid {SERVICE_USER} --clear-groups \
             --pdeathsig KILL /proc/self/fd/9 \"$@\" 9< '{}'\n",
            build_kelda().display()
        );
        let wrapper = self.path(id, "kelda-as-service-user");
        fs::write(&wrapper, script)?;
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
        self.cluster.node(id).set_program(Some(wrapper));
        self.shell(id, &format!("chown -R {SERVICE_USER}:{SERVICE_USER} .")).map(drop)
    }

    /// The entries of a directory whose names satisfy `is_wanted`, sorted.
    pub(super) fn list(&self, id: i32, dir: &str, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
        let entries = fs::read_dir(self.path(id, dir)).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let mut paths: Vec<_> =
            names.filter(|name| is_wanted(name)).map(|name| format!("{dir}/{name}")).collect();
        paths.sort();
        paths
    }

    /// Copies the nodes' folders to a directory that outlives the episode, and says where.
    pub(super) fn save(&self) -> String {
        let copy = |directory: &Path| {
            for id in self.ids() {
                let mut command = Command::new("cp");
                command.arg("-a").arg(self.path(id, ".")).arg(directory.join(format!("node-{id}")));
                // A running broker may remove a file during the copy.
                command.output().ok();
            }
            format!("logs and data in {}", directory.display())
        };
        let directory = TempDir::with_prefix("kelda-logs-").map(TempDir::keep);
        directory.map_or_else(|error| format!("logs not saved: {error}"), |it| copy(&it))
    }
}
