//! `kelda health`: for the health checks of containers, and for rolling restarts.
//!
//! A container engine starts a process for each check, which costs more than an idle broker does, and it waits for as long before the
//! first as between two. So the image has checks follow each other closely, and a check takes its time while there is no news.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use kelda_client::admin::{Diagnosis, NodeHealth};
use kelda_client::connect::PropertyArgs;
use kelda_client::error::CliError;
use kelda_client::{escape, profiles};

use crate::admin;
use crate::diagnosis;

/// How long a check goes on without news, and without an answer.
const WATCH: Duration = Duration::from_secs(30);
const PAUSE_READY: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_WAIT: Duration = Duration::from_millis(250);
/// How often a wait says what it waits for.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A node needs this long at most to find that other nodes are silent.
const CAN_STOP_TIMEOUT: Duration = Duration::from_secs(29);

#[derive(Debug, Args)]
pub(super) struct Health {
    /// Host and port of the admin listener. Start with https:// for TLS. Default: the client
    /// property kelda.admin.url, the listener that KELDA_ADMIN_LISTENER sets, or localhost:9404.
    #[arg(long, env = "KELDA_ADMIN_URL")]
    admin: Option<String>,
    /// For container health checks: wait until the broker is ready; later calls watch it for 30 s.
    #[arg(long, conflicts_with_all = ["wait", "rejoined", "can_stop"])]
    watch: bool,
    /// Check that the node has fully rejoined since its start: peers reach it, and it has entered every ISR.
    #[arg(long, conflicts_with = "can_stop")]
    rejoined: bool,
    /// Check that the node can stop without costing the quorum or a minimum ISR.
    #[arg(long)]
    can_stop: bool,
    /// With --can-stop, accept the costs that waiting cannot avoid, as for a topic with one replica.
    #[arg(long, requires = "can_stop")]
    allow_downtime: bool,
    /// Repeat the check until it passes. Fails if the node is silent for 30 s, or waiting cannot help.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    properties: PropertyArgs,
}

impl Health {
    pub(super) fn run(self) -> Result<(), CliError> {
        let properties = self.properties.load()?;
        let address = self.admin.clone().or_else(|| properties.get("kelda.admin.url").cloned());
        if let (None, Some(name)) = (&address, profiles::selected(&properties)) {
            let text = format!("profile {name} has no kelda.admin.url; set it, or pass --admin");
            return Err(CliError::Usage(text));
        }
        let address = address.unwrap_or_else(admin::default_address);
        let timeout = if self.can_stop { CAN_STOP_TIMEOUT } else { admin::WITHIN };
        let listener = admin::Listener::with_timeout(&address, properties, timeout)?;
        if self.watch {
            return watch(&listener);
        }
        let path = match (self.can_stop, self.rejoined) {
            (true, _) => "/can-stop",
            (_, true) => "/readyz?rejoined",
            _ => "/readyz",
        };
        let (status, body) = if self.wait { wait(&listener, path)? } else { listener.get(path)? };
        match status {
            404 if self.can_stop => Err(too_old("--can-stop")),
            200 if self.rejoined && body.trim() != "rejoined" => Err(too_old("--rejoined")),
            409 if self.allow_downtime => {
                let costs = body.split_once('\n').map_or("", |(_, costs)| costs);
                say(200, &format!("may stop, with this downtime:\n{costs}"))
            }
            409 => say(status, &format!("{body}to stop it nevertheless, pass --allow-downtime")),
            _ if self.can_stop || self.rejoined => say(status, &body),
            _ => {
                let report = diagnosis::report_of(&listener);
                advise(&report.unwrap_or_else(|_| NodeHealth::of_readiness(&body)));
                say(status, &body)
            }
        }
    }
}

fn too_old(flag: &str) -> CliError {
    CliError::Failed(format!(
        "the node's release lacks the check of {flag}; wait until `kelda cluster status` reports healthy instead"
    ))
}

fn watch(listener: &admin::Listener) -> Result<(), CliError> {
    let begin = Instant::now();
    loop {
        let answer = listener.get("/readyz/news");
        let (is_over, pause) = match &answer {
            Ok((200, _)) => (true, PAUSE),
            // Logs may take long to recover: the engine knows how long it waits for a check.
            Ok((503, _)) => (false, PAUSE),
            Ok(_) => (begin.elapsed() >= WATCH, PAUSE_READY),
            Err(_) => (begin.elapsed() >= WATCH, PAUSE),
        };
        if is_over {
            let (status, body) = answer?;
            return say(status, &body);
        }
        sleep(pause);
    }
}

/// The first response that does not ask to wait.
fn wait(listener: &admin::Listener, path: &str) -> Result<(u16, String), CliError> {
    let (mut heard, mut reported) = (Instant::now(), Instant::now());
    loop {
        let reason = match listener.get(path) {
            Ok((503, body)) => {
                heard = Instant::now();
                Vec::from_iter(body.lines().take(2)).join(": ")
            }
            Err(CliError::Unhealthy(reason)) if heard.elapsed() < WATCH => reason,
            response => return response,
        };
        if reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            errln!("{}", escape::line(&reason));
        }
        sleep(PAUSE_WAIT);
    }
}

/// Prints the fixes on standard error, so that standard output stays the node's response.
fn advise(report: &NodeHealth) {
    for line in Diagnosis::of_node(report).paragraphs().flatten() {
        errln!("{}", escape::line(&line));
    }
}

fn say(status: u16, body: &str) -> Result<(), CliError> {
    match status {
        200 => body.lines().for_each(|line| super::say!("{line}")),
        204 => super::say!("ready"),
        _ => return Err(CliError::Unhealthy(body.trim().to_owned())),
    }
    Ok(())
}
