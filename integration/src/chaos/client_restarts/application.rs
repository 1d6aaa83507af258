//! The processes of one stock client.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::Result;

use super::events::Events;
use super::site::Site;
use crate::compat::LoadClient;
use crate::harness::{repository, spawn_bound};

/// Killed when dropped.
struct Process {
    roles: Vec<String>,
    command: Command,
    child: Child,
    log: BufReader<File>,
    /// The start of a line whose end is not written yet.
    line: Vec<u8>,
}

impl Process {
    fn read(&mut self, events: &mut Events) -> Result<()> {
        while self.log.read_until(b'\n', &mut self.line)? > 0 {
            if let Some(line) = self.line.strip_suffix(b"\n") {
                events.add(&String::from_utf8_lossy(line));
                self.line.clear();
            }
        }
        Ok(())
    }

    fn kill(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }

    fn restart(&mut self) -> Result<()> {
        self.kill();
        self.child = spawn_bound(&self.command)?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

pub(super) struct Application {
    pub(super) client: LoadClient,
    pub(super) events: Events,
    processes: Vec<Process>,
}

impl Application {
    pub(super) fn start(client: &LoadClient, site: &Site, pause: Duration) -> Result<Self> {
        let start = |roles: &Vec<String>| {
            let path = site.client_logs.path().join(format!("{}-{}.log", client.name, roles[0]));
            let mut command = Command::new(repository().join("integration/compat/compat.sh"));
            command.args([&site.cluster.addresses().join(","), &client.name, "--load"]);
            command.arg(pause.as_millis().to_string()).args(roles).env("KELDA_TEST_LOG", &path);
            let child = spawn_bound(&command)?;
            let log = BufReader::new(File::open(path)?);
            Ok(Process { roles: roles.clone(), command, child, log, line: Vec::new() })
        };
        let processes = client.processes.iter().map(start).collect::<Result<_>>()?;
        Ok(Self { client: client.clone(), events: Events::default(), processes })
    }

    /// Reads new events. A process that has exited had a fatal error, and starts again.
    pub(super) fn poll(&mut self) -> Result<()> {
        for process in &mut self.processes {
            process.read(&mut self.events)?;
            if let Some(status) = process.child.try_wait()? {
                let example = format!("{}: {status}", process.roles.join(", "));
                self.events.add_error("exited", true, example);
                process.restart()?;
            }
        }
        Ok(())
    }

    /// Counts every role as idle until its next event.
    pub(super) fn expect_progress(&mut self) -> Result<()> {
        self.poll()?;
        self.events.idle = self.client.roles().map(str::to_owned).collect();
        Ok(())
    }

    /// Restarts each process with an idle role. The stall counts as a fatal error.
    pub(super) fn replace_stalled(&mut self, step: &str) -> Result<()> {
        for process in &mut self.processes {
            if let Some(role) = process.roles.iter().find(|it| self.events.idle.contains(*it)) {
                eprintln!("{}: the role {role} stalled", self.client.name);
                self.events.add_error("stalled", true, format!("{role}: after {step}"));
                process.restart()?;
            }
        }
        Ok(())
    }

    /// Kills the processes, and reads their last events.
    pub(super) fn stop(&mut self) -> Result<()> {
        self.processes.drain(..).try_for_each(|mut process| {
            process.kill();
            process.read(&mut self.events)
        })
    }
}
