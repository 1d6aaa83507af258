//! The trace of a run: a hash of all thread switches and network traffic, and the nodes' logs.

use std::cell::Cell;
use std::fmt::{Debug, Write};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::checks;
use super::os::interpose::elapsed;
use super::os::process::Process;

thread_local! {
    static HASH: Cell<u64> = const { Cell::new(0) };
}

/// Adds an event and its time to the trace.
pub(super) fn record(event: &[u8]) {
    let time = u64::from(elapsed().subsec_nanos());
    HASH.set(xxh3_64_with_seed(event, HASH.get() ^ time));
}

pub(super) fn hash() -> u64 {
    HASH.get()
}

/// Checks the nodes' warnings and errors, and prints the levels that `KELDA_LOG` selects.
pub(super) fn start_logging() {
    let levels = std::env::var("KELDA_LOG").ok();
    let filter = levels.as_ref().map_or_else(|| "warn".to_owned(), |it| format!("warn,{it}"));
    let filter: Targets = filter.parse().expect("KELDA_LOG holds levels");
    tracing_subscriber::registry().with(filter).with(Log { prints: levels.is_some() }).init();
}

struct Log {
    prints: bool,
}

impl<S: Subscriber> Layer<S> for Log {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let Some(process) = Process::try_current().filter(|it| it.is_alive()) else { return };
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let _ = match field.name() {
                "message" => write!(line, "{value:?}"),
                name => write!(line, " {name}={value:?}"),
            };
        });
        let level = *event.metadata().level();
        if self.prints {
            println!("{:7.3} n{} {level:5} {line}", elapsed().as_secs_f64(), process.machine.id);
        }
        if level <= Level::WARN {
            checks::log_line(&process, level, &line);
        }
    }
}
