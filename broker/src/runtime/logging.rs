//! The log: tracing to stdout, as text or JSON lines. Levels are set at the start by `KELDA_LOG`, and while the broker runs as
//! Kafka's loggers are (`kafka-configs --entity-type broker-loggers`, KIP-412).

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use kelda_client::{escape, url_login};
use tracing::{Event, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, fmt, reload};

use super::log_output;

/// What stands for all loggers that have no level of their own.
pub(crate) const ROOT: &str = "root";
/// The logger of authorization decisions. It has Kafka's name, and is no module.
pub(crate) const AUTHORIZER: &str = "kafka.authorizer.logger";

/// Loggers besides [`ROOT`]: our crates, and the modules at their top that have something to say.
const MODULES: &[(&str, &[&str])] = &[
    (
        "broker",
        &[
            "admin",
            "api",
            "authorization",
            "cleaner",
            "cli",
            "coordinator",
            "core",
            "directories",
            "fetch",
            "follow",
            "groups",
            "handover",
            "health",
            "in_sync",
            "metadata",
            "metrics",
            "mirror",
            "moves",
            "net",
            "partitions",
            "quorum",
            "quota",
            "remote_log",
            "schema_registry",
            "security",
            "server",
            "share",
            "telemetry",
            "timers",
            "transactions",
        ],
    ),
    ("controller", &["decide", "driver", "raft"]),
    ("storage", &["checkpointer", "copy", "dirs", "disk", "log"]),
];

/// Modules whose logger name differs from their path. Logger names are a stable interface.
const RENAMED: &[(&str, &str)] = &[
    ("broker::api::controller", "broker::quorum::serve"),
    ("broker::cluster", "broker::metadata"),
    ("broker::coordination::cuts", "broker::remote_log::backup"),
    ("broker::coordination::host", "broker::groups"),
    ("broker::coordination::transactions", "broker::transactions"),
    ("broker::fetch::offsets", "broker::api::list_offsets"),
    ("broker::kraft", "broker::quorum"),
    ("broker::kraft::assignments", "broker::metadata::assignments"),
    ("broker::kraft::auto_create", "broker::api::metadata"),
    ("broker::kraft::changes", "broker::api::changes"),
    ("broker::kraft::failure_detector", "broker::quorum::gone"),
    ("broker::kraft::producer_ids", "broker::api::init_producer_id"),
    ("broker::log_dirs", "broker::directories"),
    ("broker::maintenance::cleaner", "broker::cleaner"),
    ("broker::net::pending_produce", "broker::api::produce"),
    ("broker::partition", "broker::partitions"),
    ("broker::partition::append", "broker::partitions"),
    ("broker::partition::moves", "broker::moves"),
    ("broker::partition::offline", "broker::metadata::offline"),
    ("broker::partition::place", "broker::metadata::place"),
    ("broker::partition::read_error", "broker::fetch::read"),
    ("broker::remote_log::backup::lease", "broker::remote_log::backup"),
    ("broker::replication::alter_partition", "broker::in_sync"),
    ("broker::replication::follow", "broker::follow"),
    ("broker::replication::handover", "broker::handover"),
    ("broker::runtime", "broker::core"),
    ("broker::runtime::bind", "broker::net::listener"),
    ("broker::runtime::disks", "broker::directories"),
    ("broker::runtime::peers", "broker::core::reachability"),
    ("broker::runtime::peers::requests", "broker::core::peer_failures"),
    ("broker::runtime::stats", "broker::metrics"),
    ("broker::runtime::stats::registry", "broker::metrics::own"),
    ("broker::runtime::tasks::failure", "broker::core::background"),
    ("broker::server::controller_listener", "broker::quorum::listener"),
    ("broker::server::discover", "broker::quorum::discover"),
    ("broker::server::http", "broker::admin"),
    ("broker::server::http::listener", "broker::admin"),
    ("broker::server::member", "broker::quorum::member"),
    ("broker::server::timers", "broker::timers"),
    ("broker::share::acquire", "broker::share::take"),
    ("broker::share::dead_letter_queue", "broker::share::letters"),
    ("controller::raft::lane", "controller::raft::storage_log"),
    ("controller::raft::recovery", "controller::raft::storage_log"),
    ("kelda_coordinator", "broker::coordinator"),
    ("kelda_objects", "broker::remote_log::store"),
    ("kelda_sasl", "broker::security::sasl"),
    ("kelda_tools", "broker::cli"),
    ("storage::log::writing", "storage::log::ahead"),
];

/// Kafka's levels and ours.
const LEVELS: [(&str, &str); 6] = [
    ("DEBUG", "debug"),
    ("ERROR", "error"),
    // Nothing is logged above errors here.
    ("FATAL", "error"),
    ("INFO", "info"),
    ("TRACE", "trace"),
    ("WARN", "warn"),
];

/// Levels by logger, with what the start gave and what was set since. A mutex: it is touched by requests about loggers only.
#[derive(Default)]
struct Levels {
    /// What the start gave, by logger; [`ROOT`] among them.
    given: BTreeMap<String, &'static str>,
    /// What was set since.
    set: BTreeMap<String, &'static str>,
    /// Gives the subscriber another filter; absent where none was started.
    apply: Option<Box<dyn Fn(EnvFilter) + Send>>,
}

fn levels() -> MutexGuard<'static, Levels> {
    static ALL: OnceLock<Mutex<Levels>> = OnceLock::new();
    ALL.get_or_init(Mutex::default).lock().unwrap_or_else(PoisonError::into_inner)
}

/// The levels that `KELDA_LOG` sets.
pub(crate) fn from_environment() -> Result<BTreeMap<String, &'static str>, String> {
    parse(&std::env::var_os("KELDA_LOG").unwrap_or_default().to_string_lossy())
}

/// Starts the log; what was logged before is lost.
///
/// # Errors
/// What is wrong with `KELDA_LOG`, and what would be valid.
pub(crate) fn start(format: &str) -> Result<(), String> {
    let given = from_environment()?;
    log_output::start(std::io::stdout())
        .map_err(|error| format!("cannot start a thread: {error}"))?;
    let mut levels = levels();
    levels.given = given;
    let (filter, handle) = reload::Layer::new(EnvFilter::new(levels.directives()));
    let registry = tracing_subscriber::registry().with(filter);
    let layer = fmt::layer().with_writer(|| log_output::Lines);
    // A second start, such as in a test, keeps the first.
    let started = if format == "json" {
        registry.with(layer.json().flatten_event(true).map_event_format(JsonLine)).try_init()
    } else {
        // Tools wait for texts in the log: no colours where no terminal is.
        let colours = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        registry
            .with(layer.with_ansi(colours).with_target(false).fmt_fields(EscapedFields))
            .try_init()
    };
    if started.is_ok() {
        levels.apply = Some(Box::new(move |filter| drop(handle.reload(filter))));
    }
    Ok(())
}

/// Escapes the message and all fields, so that text from a client cannot forge a log line.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut out: Writer<'a>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        out.write_str(&escape::line(&url_login::masked(&text)))
    }
}

/// Sets `target` to the logger name, and escapes the control characters that JSON permits.
struct JsonLine<F>(F);

impl<S, N, F> FormatEvent<S, N> for JsonLine<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let mut json = String::new();
        self.0.format_event(context, Writer::new(&mut json), event)?;
        let module = event.metadata().target();
        // Quotes inside JSON strings are escaped, so only the field itself can match.
        let field = |target: &str| format!(r#""target":"{target}""#);
        let json = json.replace(&field(module), &field(&logger_of(module)));
        writeln!(out, "{}", escape::line(&url_login::masked(json.trim_end())))
    }
}

/// The logger name of a module, by the longest matching row of [`RENAMED`].
fn logger_of(module: &str) -> String {
    let rows =
        RENAMED.iter().filter_map(|(path, logger)| Some((logger, module.strip_prefix(path)?)));
    rows.filter(|(_, rest)| rest.is_empty() || rest.starts_with("::"))
        .min_by_key(|(_, rest)| rest.len())
        .map_or_else(|| module.to_owned(), |(logger, rest)| format!("{logger}{rest}"))
}

/// Reads levels such as `debug` or `info,storage=debug`.
fn parse(text: &str) -> Result<BTreeMap<String, &'static str>, String> {
    let mut given = BTreeMap::from([(ROOT.to_owned(), "INFO")]);
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (logger, name) = part.split_once('=').unwrap_or((ROOT, part));
        let mut known = LEVELS.iter().map(|(known, _)| *known);
        match known.find(|known| known.eq_ignore_ascii_case(name)) {
            Some(level) if is_logger(logger) => given.insert(logger.to_owned(), level),
            _ => {
                let loggers: Vec<_> = MODULES.iter().map(|(top, _)| *top).collect();
                return Err(format!(
                    "environment variable KELDA_LOG={text}: {part}: expected one of {}, or \
                     LOGGER=LEVEL, separated by commas, such as info,storage=debug; loggers are {} \
                     and their modules, such as broker::api",
                    level_names(),
                    loggers.join(", ")
                ));
            }
        };
    }
    Ok(given)
}

impl Levels {
    /// All of them, as tracing reads them.
    fn directives(&self) -> String {
        let mut all = self.given.clone();
        all.extend(self.set.iter().map(|(logger, level)| (logger.clone(), *level)));
        all.extend(RENAMED.iter().map(|(module, logger)| ((*module).to_owned(), self.of(logger))));
        // This library logs every retry, which would fill the log while a store is down.
        all.extend((self.of(ROOT) == "INFO").then(|| ("object_store".to_owned(), "WARN")));
        let each = all.iter().map(|(logger, level)| {
            let (_, ours) = LEVELS.iter().find(|(name, _)| name == level).unwrap_or(&LEVELS[3]);
            if logger == ROOT { (*ours).to_owned() } else { format!("{logger}={ours}") }
        });
        each.collect::<Vec<_>>().join(",")
    }

    fn apply(&self) {
        if let (Some(apply), Ok(filter)) = (&self.apply, EnvFilter::try_new(self.directives())) {
            apply(filter);
        }
    }

    /// The level that holds for a logger: its own, or that of the nearest above it.
    fn of(&self, logger: &str) -> &'static str {
        let mut at = logger;
        loop {
            if let Some(level) = self.set.get(at).or_else(|| self.given.get(at)) {
                return level;
            }
            at = match at.rsplit_once("::") {
                Some((above, _)) => above,
                None if at == ROOT => return "INFO",
                None => ROOT,
            };
        }
    }
}

/// Whether there is a logger of this name.
#[must_use]
pub(crate) fn is_logger(name: &str) -> bool {
    let (top, module) = name.split_once("::").map_or((name, None), |(a, b)| (a, Some(b)));
    name == ROOT
        || name == AUTHORIZER
        || MODULES.iter().any(|(known, modules)| {
            *known == top && module.is_none_or(|module| modules.contains(&module))
        })
}

/// The level of this name, if Kafka has it.
#[must_use]
pub(crate) fn level(name: &str) -> Option<&'static str> {
    LEVELS.iter().map(|(known, _)| *known).find(|known| *known == name)
}

/// The names of levels, as Kafka lists them.
#[must_use]
pub(crate) fn level_names() -> String {
    LEVELS.map(|(name, _)| name).join(", ")
}

/// All loggers with the levels that hold for them.
#[must_use]
pub(crate) fn all() -> Vec<(String, &'static str)> {
    let levels = levels();
    let modules = MODULES.iter().flat_map(|(top, modules)| {
        let below = modules.iter().map(move |module| format!("{top}::{module}"));
        std::iter::once((*top).to_owned()).chain(below)
    });
    std::iter::once(ROOT.to_owned())
        .chain(modules)
        .chain([AUTHORIZER.to_owned()])
        .map(|name| {
            let level = levels.of(&name);
            (name, level)
        })
        .collect()
}

/// Sets levels; `None` leaves a logger to those above it.
pub(crate) fn set(changes: impl IntoIterator<Item = (String, Option<&'static str>)>) {
    let mut levels = levels();
    for (logger, level) in changes {
        match level {
            Some(level) => levels.set.insert(logger, level),
            None => levels.set.remove(&logger),
        };
    }
    levels.apply();
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Adds the modules below `path`, and whether each has a log statement.
    fn find_modules(path: &Path, parent: &str, found: &mut BTreeMap<String, bool>) {
        for entry in std::fs::read_dir(path).expect("a directory") {
            let path = entry.expect("an entry").path();
            let module = match &*path.file_stem().expect("a name").to_string_lossy() {
                "sim" | "tests" => continue,
                "lib" | "mod" => parent.to_owned(),
                name => format!("{parent}::{name}"),
            };
            if path.is_dir() {
                find_modules(&path, &module, found);
            } else if path.extension().is_some_and(|it| it == "rs") {
                let source = std::fs::read_to_string(&path).expect("a source file");
                let source = source.replace("compile_error!(", "");
                found.insert(
                    module,
                    LEVELS.iter().any(|it| source.contains(&format!("{}!(", it.1))),
                );
            }
        }
    }

    #[test]
    fn moved_modules_keep_their_released_logger_names() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut modules = BTreeMap::new();
        for (name, _) in MODULES {
            find_modules(&root.join(name).join("src"), name, &mut modules);
        }
        for entry in std::fs::read_dir(root.join("broker")).expect("a directory").flatten() {
            if entry.path().join("Cargo.toml").exists() {
                let name = format!("kelda_{}", entry.file_name().display());
                find_modules(&entry.path().join("src"), &name, &mut modules);
            }
        }
        let stale = RENAMED.iter().filter(|(module, _)| !modules.contains_key(*module));
        let mut errors: Vec<_> = stale.map(|it| format!("{} does not exist", it.0)).collect();
        let targets: Vec<_> = modules.iter().filter(|it| *it.1).map(|it| logger_of(it.0)).collect();
        let releases = std::fs::read_dir(root.join("integration/tests/data/released"));
        let read = |release: std::fs::DirEntry| {
            std::fs::read_to_string(release.path().join("log-targets.txt"))
        };
        let released: std::io::Result<String> =
            releases.expect("a directory").flatten().map(read).collect();
        let released = released.expect("the released targets");
        let lost = released.lines().filter(|name| targets.iter().all(|it| it != name));
        errors.extend(lost.map(|name| format!("no module logs as {name}")));
        for target in targets.iter().filter(|it| released.lines().all(|name| name != *it)) {
            let depth = if target.starts_with("broker::") { 2 } else { 1 };
            if !is_logger(&target.split("::").take(depth).collect::<Vec<_>>().join("::")) {
                errors.push(format!("{target} belongs to no logger"));
            }
        }
        assert!(errors.is_empty(), "update RENAMED: {errors:#?}");
    }

    #[test]
    fn loggers_are_the_modules_that_there_are() {
        for (top, modules) in MODULES {
            let path = format!("{}/../{top}/src/lib.rs", env!("CARGO_MANIFEST_DIR"));
            let text = std::fs::read_to_string(path).expect("a crate");
            let there: Vec<_> = text
                .lines()
                .filter_map(|line| {
                    line.trim_start_matches("pub ").strip_prefix("mod ")?.strip_suffix(';')
                })
                .collect();
            let is_renamed = |name: &str| RENAMED.iter().any(|it| it.1 == format!("{top}::{name}"));
            let missing: Vec<_> =
                modules.iter().filter(|name| !there.contains(name) && !is_renamed(name)).collect();
            assert!(missing.is_empty(), "{top}: {missing:?}");
        }
    }

    #[test]
    fn a_level_holds_for_what_is_below() {
        let given = parse("warn,storage=debug").expect("two levels");
        let mut levels = Levels { given, ..Levels::default() };
        assert_eq!((levels.of("root"), levels.of("broker::api")), ("WARN", "WARN"));
        assert_eq!(levels.of("storage::log"), "DEBUG");
        levels.set.insert("broker".to_owned(), "TRACE");
        levels.set.insert("storage".to_owned(), "FATAL");
        assert_eq!((levels.of("broker::api"), levels.of("storage::log")), ("TRACE", "FATAL"));
        levels.set.insert("broker::groups".to_owned(), "INFO");
        let directives = levels.directives();
        for expected in [
            "broker=trace",
            "warn",
            "storage=error",
            "kelda_coordinator=trace",
            "broker::coordination::host=info",
        ] {
            assert!(directives.split(',').any(|it| it == expected), "{expected}: {directives}");
        }
        assert!(EnvFilter::try_new(levels.directives()).is_ok());
    }

    #[test]
    fn a_level_that_is_none_is_refused_with_what_is_valid() {
        for text in ["debgu", "DEBUG,foo=bar", "storage", "info,storge=debug", "broker=loud"] {
            let wrong = parse(text).expect_err(text);
            assert!(wrong.contains(&format!("KELDA_LOG={text}")), "{wrong}");
            assert!(wrong.contains("DEBUG, ERROR") && wrong.contains("controller"), "{wrong}");
        }
        for (text, root) in [("", "INFO"), ("Debug", "DEBUG"), ("broker::api=trace", "INFO")] {
            assert_eq!(parse(text).expect(text)[ROOT], root);
        }
    }
}
