//! `kafka-console-consumer`: prints the records of topics, by itself or as a member of a group.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use kelda_client::admin::{Committed, Place};
use kelda_client::consumer::{EARLIEST, Found, LATEST, Position, Reader};
use kelda_client::error::CliError;
use tokio::signal::unix::{SignalKind, signal};

use super::formatter::Formatter;
use super::properties::Properties;
use super::subscription::Subscription;
use super::{KAFKA_VERSION, failed, log, pattern};
use crate::consume::is_closed;
use crate::group::Membership;
use crate::say;

/// How long brokers without news hold an answer back.
const WAIT: Duration = Duration::from_millis(500);
const COMMIT: Duration = Duration::from_secs(5);
/// The default of a consumer.
const METADATA_AGE_MS: &str = "300000";
/// What a signal leaves for the last commit.
const GRACE: Duration = Duration::from_secs(5);

/// Print the records of topics.
#[derive(Debug, Parser)]
#[command(name = "kafka-console-consumer", version = KAFKA_VERSION, infer_long_args = true)]
#[command(group = clap::ArgGroup::new("what").required(true))]
pub(super) struct ConsoleConsumer {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: String,
    #[arg(long, group = "what")]
    topic: Option<String>,
    /// Consume the topics that match this regular expression.
    #[arg(long, group = "what", conflicts_with = "partition")]
    include: Option<String>,
    #[arg(long)]
    partition: Option<i32>,
    /// Start position: earliest, latest or an offset.
    #[arg(long, allow_hyphen_values = true)]
    offset: Option<String>,
    /// Start at the earliest offset unless the group has a committed offset.
    #[arg(long, conflicts_with = "offset")]
    from_beginning: bool,
    /// Exit after this many records.
    #[arg(long, allow_negative_numbers = true)]
    max_messages: Option<i64>,
    /// Exit if no record arrives for this many milliseconds.
    #[arg(long, allow_negative_numbers = true)]
    timeout_ms: Option<i64>,
    #[arg(long)]
    group: Option<String>,
    /// read_committed or read_uncommitted.
    #[arg(long)]
    isolation_level: Option<String>,
    #[arg(long)]
    formatter: Option<String>,
    /// A formatter property, such as print.key=true.
    #[arg(long, value_name = "NAME=VALUE")]
    formatter_property: Vec<String>,
    /// A file of formatter properties.
    #[arg(long)]
    formatter_config: Option<PathBuf>,
    /// Deprecated alias of --formatter-property.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "formatter_property")]
    property: Vec<String>,
    #[arg(long)]
    key_deserializer: Option<String>,
    #[arg(long)]
    value_deserializer: Option<String>,
    /// A consumer property, such as group.id=readers.
    #[arg(long, value_name = "NAME=VALUE")]
    command_property: Vec<String>,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    /// Deprecated alias of --command-property.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "command_property")]
    consumer_property: Vec<String>,
    /// Deprecated alias of --command-config.
    #[arg(long = "consumer.config", conflicts_with = "command_config")]
    consumer_config: Option<PathBuf>,
    /// Ignored; accepted for compatibility.
    #[arg(long)]
    skip_message_on_error: bool,
}

impl ConsoleConsumer {
    pub(super) fn run(mut self) -> Result<(), CliError> {
        for (old, new, is_given) in [
            ("property", "formatter-property", !self.property.is_empty()),
            ("consumer-property", "command-property", !self.consumer_property.is_empty()),
            ("consumer.config", "command-config", self.consumer_config.is_some()),
        ] {
            if is_given {
                say!(
                    "Option --{old} is deprecated and will be removed in a future version. Use --{new} instead."
                );
            }
        }
        let file = self.command_config.take().or_else(|| self.consumer_config.take());
        let given = [&*self.consumer_property, &self.command_property].concat();
        let client = Properties::of_client(file.as_deref(), &given)?;
        let reset = self.reset(&client)?;
        let group = self.group(&client)?;
        let level = self.isolation_level.as_deref().or_else(|| client.get("isolation.level"));
        let committed = match level.unwrap_or("read_uncommitted") {
            "read_committed" => true,
            "read_uncommitted" => false,
            other => {
                log(&format!(
                    "ERROR Invalid value {other} for configuration isolation.level: String must be one of: read_committed, read_uncommitted"
                ));
                return Err(CliError::Said);
            }
        };
        let start = self.start(reset)?;
        let include = self.include.as_deref().map(pattern::compile).transpose()?;
        let age = client.or("metadata.max.age.ms", METADATA_AGE_MS);
        let age_ms = age
            .parse()
            .map_err(|_| failed(format!("metadata.max.age.ms={age}: expected milliseconds")))?;
        let patience = self.timeout_ms.and_then(|ms| u64::try_from(ms).ok());
        let patience = patience.map(Duration::from_millis);
        let mut printing = Printing {
            formatter: self.formatter()?,
            out: BufWriter::new(io::stdout().lock()),
            printed: 0,
            max: self.max_messages.and_then(|max| u64::try_from(max).ok()),
            patience,
            age: Duration::from_millis(age_ms),
            signal: Arc::default(),
            commits: client.get("enable.auto.commit").is_none() || client.is("enable.auto.commit"),
        };
        // A topic that is not there may come, and a broker come back.
        let (server, patient) = (&self.bootstrap_server, patience.unwrap_or(Duration::MAX));
        let connect = client.connect_within(patient, server, "console-consumer");
        let ended = connect.and_then(|connect| {
            let member = group.map(|group| Membership::new(&connect, &group)).transpose()?;
            let mut reading = Subscription {
                connect,
                topic: self.topic,
                include,
                partition: self.partition,
                committed,
                start,
                reset,
                readers: Vec::new(),
            };
            reading.look()?;
            printing.signal = signal_to_end();
            printing.run(&mut reading, member)
        });
        let ended = match ended {
            Err(CliError::TimedOut(_)) if patience.is_some() => Ok(()),
            _ if is_closed(&mut printing.out) => Ok(()),
            ended => ended,
        };
        // Nobody may read this any more either.
        let _ = writeln!(io::stderr(), "Processed a total of {} messages", printing.printed);
        match printing.signal.load(Ordering::Relaxed) {
            0 => ended,
            signal => std::process::exit(128 + signal),
        }
    }

    /// Where a partition begins that has no offset yet.
    fn reset(&self, client: &Properties) -> Result<i64, CliError> {
        let told = client.get("auto.offset.reset");
        match told {
            Some(other) if self.from_beginning && other != "earliest" => Err(failed(format!(
                "Can't simultaneously specify --from-beginning and 'auto.offset.reset={other}', please remove one option"
            ))),
            Some("earliest") => Ok(EARLIEST),
            None if self.from_beginning => Ok(EARLIEST),
            None | Some("latest") => Ok(LATEST),
            Some(other) => {
                Err(failed(format!("auto.offset.reset={other} is not supported by this tool")))
            }
        }
    }

    fn group(&self, client: &Properties) -> Result<Option<String>, CliError> {
        let told = client.get("group.id");
        if let (Some(told), Some(given)) = (told, &self.group)
            && told != given
        {
            return Err(failed(format!(
                "The group ids provided in different places (directly using '--group', via '--consumer-property', or via '--consumer.config') do not match. Detected group ids: '{told}', '{given}'"
            )));
        }
        let group = self.group.clone().or_else(|| told.map(str::to_owned));
        if group.is_some() && self.partition.is_some() {
            return Err(failed("Options group and partition cannot be specified together."));
        }
        if self.offset.is_some() && self.partition.is_none() {
            return Err(failed("The partition is required when offset is specified."));
        }
        Ok(group)
    }

    /// `None` prints nothing.
    fn formatter(&self) -> Result<Option<Formatter>, CliError> {
        let given = [&*self.property, &self.formatter_property].concat();
        let properties = Properties::read(self.formatter_config.as_deref(), &given)?;
        let (key, value) = (self.key_deserializer.as_deref(), self.value_deserializer.as_deref());
        let class = self.formatter.as_deref().unwrap_or("DefaultMessageFormatter");
        match class.trim_start_matches("org.apache.kafka.tools.consumer.") {
            "DefaultMessageFormatter" => Formatter::new(&properties, key, value).map(Some),
            "NoOpMessageFormatter" => Ok(None),
            _ => Err(failed(format!("the formatter {class} is not supported by this tool"))),
        }
    }

    /// Where partitions begin: an offset, [`EARLIEST`] or [`LATEST`].
    fn start(&self, reset: i64) -> Result<i64, CliError> {
        match self.offset.as_deref() {
            None => Ok(reset),
            Some("earliest") => Ok(EARLIEST),
            Some("latest") => Ok(LATEST),
            Some(offset) => offset.parse().ok().filter(|offset| *offset >= 0).ok_or_else(|| {
                failed(format!(
                    "The provided offset value '{offset}' is incorrect. Valid values are 'earliest', 'latest', or a non-negative long."
                ))
            }),
        }
    }
}

struct Printing<W: Write> {
    formatter: Option<Formatter>,
    out: BufWriter<W>,
    printed: u64,
    max: Option<u64>,
    /// It ends after so long without records.
    patience: Option<Duration>,
    /// How long it goes without a look at what there is to read.
    age: Duration,
    /// What tells the process to end, once something does.
    signal: Arc<AtomicI32>,
    /// Whether a group hears how far it got.
    commits: bool,
}

impl<W: Write> Printing<W> {
    /// Reads until it is to end; a group hears how far it got, whatever the reason.
    fn run(
        &mut self,
        reading: &mut Subscription,
        mut member: Option<Membership>,
    ) -> Result<(), CliError> {
        let ended = self.read(reading, member.as_mut());
        if let Some(mut member) = member {
            self.commit(&mut member, &reading.readers)?;
            member.leave()?;
        }
        ended
    }

    fn read(
        &mut self,
        reading: &mut Subscription,
        mut member: Option<&mut Membership>,
    ) -> Result<(), CliError> {
        let now = Instant::now();
        let (mut heard, mut committed, mut looked) = (now, now, now);
        let mut is_fresh = true;
        while self.signal.load(Ordering::Relaxed) == 0 && self.max != Some(self.printed) {
            if looked.elapsed() >= self.age {
                reading.look()?;
                (is_fresh, looked) = (true, Instant::now());
            }
            if let Some(member) = &mut member {
                if member.beat()? || (is_fresh && member.is_outdated(&reading.topics())?) {
                    self.commit(member, &reading.readers)?;
                    join(member, reading)?;
                    heard = Instant::now();
                }
                if committed.elapsed() >= COMMIT {
                    self.commit(member, &reading.readers)?;
                    committed = Instant::now();
                }
            } else if is_fresh {
                reading.begin()?;
            }
            is_fresh = false;
            let left = self.patience.map(|patience| patience.saturating_sub(heard.elapsed()));
            if left == Some(Duration::ZERO) {
                break;
            }
            let before = self.printed;
            self.poll(&mut reading.readers, left.unwrap_or(WAIT).min(WAIT))?;
            if self.printed > before {
                heard = Instant::now();
            }
        }
        Ok(())
    }

    /// Reads each topic once; all together wait so long.
    fn poll(&mut self, readers: &mut [Reader], wait: Duration) -> Result<(), CliError> {
        let mut active: Vec<_> = readers.iter_mut().filter(|reader| reader.has_more()).collect();
        let Some(share) = wait.checked_div(u32::try_from(active.len()).unwrap_or(u32::MAX)) else {
            std::thread::sleep(wait);
            return Ok(());
        };
        let written = |error| failed(format!("standard output: {error}"));
        for reader in &mut active {
            if self.max == Some(self.printed) {
                break;
            }
            let polled = reader.poll(share, &mut |found: &Found<'_>| {
                if let Some(formatter) = &self.formatter {
                    formatter.write(&mut self.out, found).map_err(written)?;
                }
                self.printed += 1;
                let is_enough = self.max == Some(self.printed);
                Ok(if is_enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            });
            match polled {
                // It is gone. The next look tells whether it came back.
                Err(CliError::NotFound(_)) => reader.positions.clear(),
                polled => polled?,
            }
            self.out.flush().map_err(written)?;
        }
        Ok(())
    }

    /// Says how far it got.
    fn commit(&self, member: &mut Membership, readers: &[Reader]) -> Result<(), CliError> {
        let positions: BTreeMap<Place, Committed> = readers
            .iter()
            .flat_map(|reader| {
                let topic = reader.topic();
                let positions = reader.positions.iter();
                positions.map(|(index, position)| {
                    let committed = Committed { offset: position.next, epoch: position.epoch };
                    ((topic.to_owned(), *index), committed)
                })
            })
            .collect();
        if self.commits && !positions.is_empty() { member.commit(&positions) } else { Ok(()) }
    }
}

/// Joins the group, and goes on where it stands in the partitions that it gives.
fn join(member: &mut Membership, reading: &mut Subscription) -> Result<(), CliError> {
    let part = member.join(reading.topics())?;
    let committed = member.committed()?;
    // Whoever leads the group may know of partitions that are new here.
    reading.look()?;
    for reader in &mut reading.readers {
        reader.positions.clear();
        let topic = reader.topic().to_owned();
        for place in part.iter().filter(|(name, _)| *name == topic) {
            let next = match committed.get(place) {
                Some(offset) => *offset,
                None => reader.offset_at(place.1, reader.reset.unwrap_or(LATEST))?,
            };
            reader.positions.insert(place.1, Position { next, ..Position::default() });
        }
    }
    Ok(())
}

/// Becomes the signal that tells the process to end. Where it has not soon, it ends all the same.
fn signal_to_end() -> Arc<AtomicI32> {
    let told = Arc::new(AtomicI32::new(0));
    let tell = told.clone();
    std::thread::spawn(move || {
        if let Ok(signal) = wait_for_signal() {
            tell.store(signal, Ordering::Relaxed);
            std::thread::sleep(GRACE);
            std::process::exit(128 + signal);
        }
    });
    told
}

fn wait_for_signal() -> io::Result<i32> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (interrupt, terminate) = (SignalKind::interrupt(), SignalKind::terminate());
        let (mut interrupted, mut terminated) = (signal(interrupt)?, signal(terminate)?);
        Ok(tokio::select! {
            _ = interrupted.recv() => interrupt.as_raw_value(),
            _ = terminated.recv() => terminate.as_raw_value(),
        })
    })
}
