//! The effect of every setting that `docs/config.md` describes as working, on real brokers.
//!
//! A case sets non-default values, and its probe observes the result. Each case runs once for every
//! way to set its values: in the file, as a dynamic config, and on the topic or group.
//!
//! `KELDA_TEST_SETTINGS=A,B` selects the runs whose label contains A or B. `KELDA_TEST_SETTINGS_CONTROL=1`
//! checks the probes themselves: it omits each value in turn and expects the probe to fail.
//! That needs an idle machine, because load can satisfy a lower bound on time.

mod balancing;
mod compaction;
mod groups;
mod input;
mod logs;
mod network;
mod node;
mod quorum;
mod replication;
mod rig;
mod security;
mod share;
mod tiered;
mod transactions;

use std::sync::Mutex;
use std::{env, panic, thread};

use anyhow::{Result, anyhow};
use kelda_config::{definition, reference};

use self::rig::Rig;

/// Runs overlap because most of them wait for a timer.
const WORKERS: usize = 16;

/// Where a value is set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Scope {
    File,
    Dynamic,
    Topic,
    Group,
}

#[derive(Clone, Debug)]
struct Setting {
    scope: Scope,
    name: String,
    value: String,
}

/// Parses words of the form `NAME=VALUE`, with an optional `dynamic:`, `topic:` or `group:`.
fn parse(text: &str) -> Vec<Setting> {
    let setting = |word: &str| {
        let (name, value) = word.split_once('=').expect("NAME=VALUE");
        let (scope, name) = match name.split_once(':') {
            Some(("dynamic", name)) => (Scope::Dynamic, name),
            Some(("topic", name)) => (Scope::Topic, name),
            Some(("group", name)) => (Scope::Group, name),
            _ => (Scope::File, name),
        };
        Setting { scope, name: name.into(), value: value.into() }
    };
    text.split_whitespace().map(setting).collect()
}

impl Setting {
    /// This setting and the broker settings that must have the same effect.
    fn equivalents(&self) -> Vec<Self> {
        let in_file = |name: &str, factor: i64| {
            let scaled = self.value.parse().map(|number: i64| (number / factor).to_string());
            Self {
                scope: Scope::File,
                name: name.into(),
                value: scaled.unwrap_or_else(|_| self.value.clone()),
            }
        };
        let mut all = vec![self.clone()];
        if self.scope == Scope::Topic {
            let configs = definition::topic().iter().filter(|it| it.name == self.name);
            all.extend(configs.flat_map(|it| &it.synonyms).map(|it| in_file(it.name, it.factor)));
        } else if self.scope == Scope::Group {
            all.extend(
                definition::find(&format!("group.{}", self.name)).map(|it| in_file(it.name, 1)),
            );
        }
        // The rig sets cluster-wide defaults. `security/listeners/tls.rs` changes listeners for one broker.
        let dynamic = all
            .iter()
            .filter(|it| !it.name.starts_with("listener") || it.name.starts_with("listener.name."))
            .find(|it| {
                it.scope == Scope::File
                    && definition::find_prefixed(&it.name).is_some_and(reference::is_dynamic)
            });
        all.extend(dynamic.map(|it| Self { scope: Scope::Dynamic, ..it.clone() }));
        all
    }
}

type Probe = fn(&mut Rig) -> Result<()>;

#[derive(Clone)]
struct Case {
    tested: Vec<Setting>,
    /// Preconditions, which do not count as tested.
    given: Vec<Setting>,
    nodes: usize,
    is_started: bool,
    probe: Probe,
}

fn case(tested: &str, probe: Probe) -> Case {
    Case { tested: parse(tested), given: Vec::new(), nodes: 1, is_started: true, probe }
}

impl Case {
    fn given(mut self, settings: &str) -> Self {
        self.given.extend(parse(settings));
        self
    }

    fn nodes(self, nodes: usize) -> Self {
        Self { nodes, ..self }
    }

    /// Leaves the start of the nodes to the probe.
    fn unstarted(self) -> Self {
        Self { is_started: false, ..self }
    }

    fn variants(self) -> impl Iterator<Item = Self> {
        let ways: Vec<_> = self.tested.iter().map(Setting::equivalents).collect();
        (0..ways.iter().map(Vec::len).max().unwrap_or(0)).map(move |index| {
            let tested = ways.iter().map(|ways| ways[index % ways.len()].clone()).collect();
            Self { tested, ..self.clone() }
        })
    }

    fn run(&self, omitted: Option<usize>) -> Result<()> {
        let result = panic::catch_unwind(|| {
            let mut rig = Rig::new(self, omitted)?;
            if self.is_started {
                rig.start()?;
            }
            (self.probe)(&mut rig)
        });
        match (result.unwrap_or_else(|_| Err(anyhow!("panicked"))), omitted) {
            (result, None) => result,
            (Ok(()), Some(_)) => Err(anyhow!("the probe passes without the setting")),
            (Err(error), Some(index)) => {
                println!("without {}: {error:#}", self.tested[index].name);
                Ok(())
            }
        }
    }
}

/// The tables with the longest waits come first.
fn cases() -> Vec<Case> {
    let tables = [
        replication::cases,
        quorum::cases,
        balancing::cases,
        groups::cases,
        compaction::cases,
        share::cases,
        tiered::cases,
        network::cases,
        logs::cases,
        transactions::cases,
        node::cases,
    ];
    tables.into_iter().flat_map(|table| table()).flat_map(Case::variants).collect()
}

#[test]
fn every_working_setting_has_a_case() {
    let mut untested: Vec<_> = reference::working().map(|it| (Scope::File, it.name)).collect();
    for (scope, configs) in
        [(Scope::Topic, definition::topic()), (Scope::Group, definition::group())]
    {
        let working = configs.iter().filter(|it| !it.is_internal && it.without_effect.is_none());
        untested.extend(working.map(|it| (scope, it.name)));
    }
    for tested in cases().iter().flat_map(|case| &case.tested) {
        let scope = if tested.scope == Scope::Dynamic { Scope::File } else { tested.scope };
        untested.retain(|it| *it != (scope, &tested.name));
    }
    for (name, ..) in security::tested() {
        untested.retain(|it| *it != (Scope::File, name));
    }
    assert!(untested.is_empty(), "add a case, or a reason to without_effect.tsv: {untested:?}");
}

#[test]
fn every_setting_has_its_effect() {
    let filter = env::var("KELDA_TEST_SETTINGS").unwrap_or_default();
    let is_control = env::var_os("KELDA_TEST_SETTINGS_CONTROL").is_some();
    let mut runs = Vec::new();
    for case in cases() {
        let labels = case.tested.iter().map(|it| format!("{:?}:{}", it.scope, it.name));
        if is_control {
            runs.extend(labels.zip(0..).map(|(label, index)| (label, case.clone(), Some(index))));
        } else {
            runs.push((labels.collect::<Vec<_>>().join(" "), case, None));
        }
    }
    runs.retain(|(label, ..)| filter.split(',').any(|part| label.contains(part)));
    assert!(!runs.is_empty(), "KELDA_TEST_SETTINGS selects nothing");
    let queue = Mutex::new(runs.into_iter());
    let work = || {
        let runs = std::iter::from_fn(|| queue.lock().ok()?.next());
        let failures = runs.filter_map(|(label, case, omitted)| {
            case.run(omitted).err().map(|error| format!("\nFAILED {label}: {error:#}"))
        });
        failures.collect::<String>()
    };
    let failures = thread::scope(|scope| {
        [(); WORKERS].map(|()| scope.spawn(work)).map(|it| it.join().expect("a worker")).concat()
    });
    assert!(failures.is_empty(), "{failures}");
}
