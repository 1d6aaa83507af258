//! `kelda health`: for the health checks of containers.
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

#[derive(Debug, Args)]
pub(super) struct Health {
    /// Host and port of the admin listener. Start with https:// for TLS. Default: the client
    /// property kelda.admin.url, the listener that KELDA_ADMIN_LISTENER sets, or localhost:9404.
    #[arg(long, env = "KELDA_ADMIN_URL")]
    admin: Option<String>,
    /// For container health checks: wait until the broker is ready; later calls watch it for 30 s.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    properties: PropertyArgs,
}

impl Health {
    pub(super) fn run(self) -> Result<(), CliError> {
        let begin = Instant::now();
        let path = if self.watch { "/readyz/news" } else { "/readyz" };
        let properties = self.properties.load()?;
        let address = self.admin.or_else(|| properties.get("kelda.admin.url").cloned());
        if let (None, Some(name)) = (&address, profiles::selected(&properties)) {
            let text = format!("profile {name} has no kelda.admin.url; set it, or pass --admin");
            return Err(CliError::Usage(text));
        }
        let address = address.unwrap_or_else(admin::default_address);
        let listener = admin::Listener::new(&address, properties)?;
        loop {
            let answer = listener.get(path);
            let (is_over, pause) = match &answer {
                Ok((200, _)) => (true, PAUSE),
                // Logs may take long to recover: the engine knows how long it waits for a check.
                Ok((503, _)) => (false, PAUSE),
                Ok(_) => (begin.elapsed() >= WATCH, PAUSE_READY),
                Err(_) => (begin.elapsed() >= WATCH, PAUSE),
            };
            if is_over || !self.watch {
                let (status, body) = answer?;
                if !self.watch {
                    advise(
                        &diagnosis::report_of(&listener)
                            .unwrap_or_else(|_| NodeHealth::of_readiness(&body)),
                    );
                }
                return say(status, &body);
            }
            sleep(pause);
        }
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
