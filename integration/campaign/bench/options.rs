//! The command line of `campaign bench`.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};

use super::broker::Kind;
use crate::figures::Recorder;

const USAGE: &str = "usage: bench [--store | --tiered | --volume | --security] [--quick] [--bare] [--rounds N]
             [--brokers kafka,kafka-sync,fsync,plain,page-cache] [--loads all|NAME,...] [--once NAME,...]
             [--kelda BINARY] [--before BINARY] [--port N] [--out DIR] [--scratch DIR]";

/// Which benchmark runs. Each has its own results file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Part {
    Overview,
    Security,
    Store,
    Tiered,
    Volume,
}

/// What a part runs for its published tables.
struct Published {
    name: &'static str,
    rounds: usize,
    brokers: &'static [Kind],
    loads: &'static str,
}

impl Part {
    fn published(self) -> Published {
        const BOTH: &[Kind] = &[Kind::Kafka, Kind::Fsync];
        let (name, rounds, brokers, loads) = match self {
            Self::Overview => ("overview", 3, BOTH, "wide-1000,curve,keyed-librdkafka,keyed-java"),
            Self::Security => ("security", 3, BOTH, "security"),
            Self::Store => (
                "store",
                7,
                &[Kind::Kafka, Kind::KafkaSync, Kind::Fsync, Kind::Plain][..],
                "large,cold,batch-150,gzip,batch-1,alone,commit,fetch-1m,replicated-150",
            ),
            Self::Tiered => ("tiered", 5, BOTH, "directory,minio,restore,produce"),
            Self::Volume => ("volume", 3, BOTH, "java-100-1,librdkafka-100-1,cores-16,read"),
        };
        Published { name, rounds, brokers, loads }
    }
}

/// What to run.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(super) part: Part,
    pub(super) is_quick: bool,
    /// Whether the bare programs run too.
    pub(super) has_bare: bool,
    pub(super) rounds: usize,
    pub(super) brokers: Vec<Kind>,
    /// `None` selects all.
    pub(super) loads: Option<Vec<String>>,
    /// Loads and brokers that run in the first round only.
    pub(super) once: Vec<String>,
    pub(super) is_first_round: bool,
    pub(super) kelda: PathBuf,
    /// Another binary to compare with.
    pub(super) before: Option<PathBuf>,
    pub(super) port: u16,
    pub(super) out: Option<PathBuf>,
    pub(super) scratch: PathBuf,
}

fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::to_owned).collect()
}

impl Options {
    pub(super) fn parse(mut words: impl Iterator<Item = String>) -> Result<Self> {
        let mut options = Self {
            part: Part::Overview,
            is_quick: false,
            has_bare: false,
            rounds: 0,
            brokers: Vec::new(),
            loads: None,
            once: Vec::new(),
            is_first_round: true,
            kelda: match std::env::var_os("KELDA_BIN") {
                Some(path) => path.into(),
                None => std::env::current_exe()?.with_file_name("kelda"),
            },
            before: None,
            port: 29_092,
            out: None,
            scratch: std::env::temp_dir().join(format!("kelda-bench-{}", std::process::id())),
        };
        let mut loads = None;
        while let Some(word) = words.next() {
            let mut value =
                || words.next().with_context(|| format!("{word}: a value is missing\n{USAGE}"));
            match word.as_str() {
                "--quick" => options.is_quick = true,
                "--bare" => options.has_bare = true,
                "--security" => options.part = Part::Security,
                "--store" => options.part = Part::Store,
                "--tiered" => options.part = Part::Tiered,
                "--volume" => options.part = Part::Volume,
                "--rounds" => options.rounds = value()?.parse().context("--rounds")?,
                "--brokers" => {
                    options.brokers =
                        value()?.split(',').map(Kind::parse).collect::<Result<_>>()?;
                }
                "--loads" => loads = Some(value()?),
                "--once" => options.once = list(&value()?),
                "--kelda" => options.kelda = value()?.into(),
                "--before" => options.before = Some(value()?.into()),
                "--port" => options.port = value()?.parse().context("--port")?,
                "--out" => options.out = Some(value()?.into()),
                "--scratch" => options.scratch = value()?.into(),
                _ => bail!("{word}: unknown option\n{USAGE}"),
            }
        }
        if options.part == Part::Overview && options.before.is_some() {
            options.part = Part::Store;
        }
        ensure!(
            options.part != Part::Security || options.before.is_none(),
            "--security has no --before"
        );
        ensure!(
            !options.has_bare || !cfg!(debug_assertions),
            "the bare programs run in the driver, which is not optimised: pass PROFILE=release"
        );
        let published = options.part.published();
        let loads = loads.as_deref().unwrap_or(published.loads);
        options.loads = (loads != "all").then(|| list(loads));
        if options.brokers.is_empty() {
            options.brokers = published.brokers.to_vec();
        }
        if options.rounds == 0 {
            options.rounds = if options.is_quick { 1 } else { published.rounds };
        }
        Ok(options)
    }

    /// Refuses a selected load that is none of `known`.
    pub(super) fn check_loads<'a>(&self, known: impl IntoIterator<Item = &'a str>) -> Result<()> {
        let known = Vec::from_iter(known);
        for name in self.loads.iter().flatten() {
            ensure!(known.contains(&&**name), "{name}: expected one of {}", known.join(", "));
        }
        Ok(())
    }

    pub(super) fn wants(&self, load: &str) -> bool {
        self.loads.as_ref().is_none_or(|wanted| wanted.iter().any(|name| name == load))
            && self.is_due(load)
    }

    pub(super) fn is_due(&self, name: &str) -> bool {
        self.is_first_round || !self.once.iter().any(|once| once == name)
    }

    pub(super) fn recorder(&self) -> Result<Recorder> {
        let published = self.part.published();
        let reasons = [
            (self.is_quick, "it is a quick run"),
            (self.before.is_some(), "it compares two binaries"),
            (self.has_bare, "it has bare programs"),
            (self.brokers != published.brokers, "--brokers changes its entrants"),
            (!self.once.is_empty(), "--once omits rounds"),
            (self.out.is_some(), "--out names its directory"),
        ];
        let trial = reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason));
        let mut recorder = Recorder::start(published.name, &self.kelda, self.rounds, trial)?;
        if let Some(out) = &self.out {
            recorder.set_directory(out);
        }
        Ok(recorder)
    }
}
