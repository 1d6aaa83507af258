//! Turns keys and values into the text that `kelda consume` prints.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use kelda_client::connect::{ConnectArgs, Failure, retry};
use kelda_client::consumer::Found;
use kelda_client::registry::{self, Decoded, Registry, RegistryArgs, Side};
use kelda_client::{CliError, escape};
use kelda_serdes::split_prefix;

use crate::encoding::Encoding;
use crate::format::{Format, Origin, Shown};
use crate::gaps::Gaps;

/// After this time, a schema id that was unknown is requested again.
const FAILURES_CACHED_FOR: Duration = Duration::from_secs(30);
/// The different reports that one command prints.
const REPORTS_MAX: usize = 100;

#[derive(Debug, Args)]
pub(super) struct DecodeArgs {
    /// Print keys and values that start with a schema id as JSON. --schema-registry implies this.
    #[arg(long, short)]
    decode: bool,
    /// How to print keys. `schema` is Avro, Protobuf or JSON Schema; integers are big-endian.
    #[arg(long, value_name = "FORMAT")]
    key_format: Option<Encoding>,
    /// How to print values.
    #[arg(long, value_name = "FORMAT")]
    value_format: Option<Encoding>,
    #[command(flatten)]
    registry: RegistryArgs,
}

pub(super) struct Decoder<'a> {
    /// For keys and for values. `None` decides by the data.
    encodings: [Option<Encoding>; 2],
    registry: Option<Registry<'static>>,
    patience: Duration,
    refreshed: Instant,
    gaps: &'a Gaps,
    /// The subjects of the reports that were printed.
    reported: BTreeSet<String>,
    /// For keys and for values, whether a filter compares their fields.
    pub(super) is_compared: [bool; 2],
    /// The records with a key or value that could not be decoded.
    pub(super) failures: u64,
}

impl DecodeArgs {
    /// For keys and for values, whether no option names their format.
    pub(super) fn is_unspecified(&self) -> [bool; 2] {
        [self.key_format.is_none(), self.value_format.is_none()]
    }

    /// Keys and values stay as they are unless they are `needed`.
    pub(super) fn open<'a>(
        &self,
        connect: &ConnectArgs,
        patience: Duration,
        needed: [bool; 2],
        gaps: &'a Gaps,
    ) -> Result<Decoder<'a>, CliError> {
        let default = (!self.decode && !self.registry.is_given()).then_some(Encoding::Text);
        let formats = [self.key_format, self.value_format];
        let encodings = [0, 1]
            .map(|at| if needed[at] { formats[at].or(default) } else { Some(Encoding::Text) });
        let has_schemas = encodings.iter().any(|it| matches!(it, None | Some(Encoding::Schema)));
        let registry = has_schemas.then(|| self.registry.open(connect)).transpose()?;
        Ok(Decoder {
            encodings,
            registry,
            patience,
            refreshed: Instant::now(),
            gaps,
            reported: BTreeSet::new(),
            is_compared: [false; 2],
            failures: 0,
        })
    }
}

impl Decoder<'_> {
    /// The key and the value. Undecodable data is reported; only a failure of the registry itself
    /// is an error.
    pub(super) fn record(
        &mut self,
        topic: &str,
        found: &Found<'_>,
    ) -> Result<[Shown; 2], CliError> {
        let (mut shown, mut has_failed) = ([Shown::Raw, Shown::Raw], false);
        for side in Side::BOTH {
            let (index, part) = (side as usize, side.name());
            let Some(data) = side.of(found.record) else { continue };
            let joined = self.encodings[index].is_none_or(|it| it == Encoding::Schema);
            let joined = joined.then(|| side.with_header_id(found.record)).flatten();
            let encoding = match self.encodings[index] {
                None if joined.is_some() => Some(Encoding::Schema),
                None => self.guess(topic, side, data),
                encoding => encoding,
            };
            let Some(encoding) = encoding else {
                shown[index] = Shown::Undecodable("it may be a 64-bit integer".to_owned());
                continue;
            };
            shown[index] = self.part(encoding, topic, side, joined.as_deref().unwrap_or(data))?;
            if let Shown::Undecodable(reason) = &shown[index] {
                has_failed = true;
                let (partition, offset) = (found.partition, found.record.offset);
                errln!(
                    "kelda: cannot decode the {part} at offset {offset} of {topic}-{partition}: {}",
                    escape::line(reason)
                );
            }
        }
        self.failures += u64::from(has_failed);
        Ok(shown)
    }

    /// Names the fields that the output of a record lacks, at the first record that has each.
    pub(super) fn report_dropped(
        &mut self,
        topic: &str,
        found: &Found<'_>,
        shown: &[Shown; 2],
        format: &Format,
    ) {
        for side in Side::BOTH {
            let Shown::Decoded { schema: Some(origin), .. } = &shown[side as usize] else {
                continue;
            };
            for field in origin.dropped.iter().filter(|_| format.prints(side)) {
                let text = format!(
                    "the output lacks {field}, which schema {} does not declare",
                    origin.id
                );
                if self.is_new(&text) {
                    let (part, offset) = (side.name(), found.record.offset);
                    self.gaps.report(&format!(
                        "{text}, first in the {part} at offset {offset} of {topic}-{}; an export \
                         without --decode keeps it",
                        found.partition
                    ));
                }
            }
        }
    }

    fn is_new(&mut self, text: &str) -> bool {
        !self.reported.contains(text)
            && self.reported.len() < REPORTS_MAX
            && self.reported.insert(text.to_owned())
    }

    fn warn(&mut self, text: String) {
        if self.is_new(&text) {
            self.gaps.report(&text);
        }
    }

    /// `None` for a key that may be an integer.
    fn guess(&mut self, topic: &str, side: Side, data: &[u8]) -> Option<Encoding> {
        if split_prefix(data).is_none_or(|(id, _)| id <= 0) {
            return Some(Encoding::Text);
        }
        let (subject, part) = (side.subject(topic), side.name());
        if self.registry.as_mut().is_none_or(|it| !it.may_be_integer(data, &subject)) {
            return Some(Encoding::Schema);
        }
        let (encoding, taken) = match side {
            Side::Key => (None, "are not decoded"),
            Side::Value => (Some(Encoding::Schema), "are decoded, but may be integers"),
        };
        self.warn(format!(
            "subject {subject} does not exist, so {part}s of 8 bytes {taken}: pass --{part}-format with schema or int64"
        ));
        encoding
    }

    fn part(
        &mut self,
        encoding: Encoding,
        topic: &str,
        side: Side,
        data: &[u8],
    ) -> Result<Shown, CliError> {
        let (mut lacks_context, mut ambiguous_id) = (false, None);
        let decoded = match (encoding, &mut self.registry) {
            (Encoding::Text, _) => return Ok(Shown::Raw),
            (Encoding::Schema, Some(registry)) => {
                if self.refreshed.elapsed() >= FAILURES_CACHED_FOR {
                    registry.forget_failures();
                    self.refreshed = Instant::now();
                }
                let subject = side.subject(topic);
                lacks_context = split_prefix(data).is_some() && registry.lacks_context(&subject);
                let mut decode = || {
                    let mut decoded = registry.decode(data, Some(&subject))?;
                    if self.is_compared[side as usize] {
                        registry.add_reader(&mut decoded.record_type, &subject)?;
                    }
                    Ok::<_, registry::Error>(decoded)
                };
                retry(self.patience, || match decode() {
                    Ok(decoded) => {
                        ambiguous_id = decoded.is_ambiguous.then_some(decoded.id);
                        let Decoded { id, record_type, json, dropped, .. } = decoded;
                        Ok(Ok((json, Some(Origin { id, record_type, dropped }))))
                    }
                    // A missing ACL must not make a group commit past all of its records.
                    Err(error) if error.is_about_data() && error.status() != Some(403) => {
                        Ok(Err(error.to_string()))
                    }
                    Err(error) if error.is_retriable() => Err(Failure::Passing(error.to_string())),
                    Err(error) => Err(Failure::Lasting(error.into())),
                })?
            }
            _ => encoding.print(data).map(|text| (text, None)),
        };
        if lacks_context {
            self.warn(format!(
                "subject {} does not exist, so ids count as those of the default context: for another, \
                 pass --schema-registry URL/contexts/NAME",
                side.subject(topic)
            ));
        }
        if let Some(id) = ambiguous_id {
            self.warn(format!(
                "a nested message of schema {id} follows a map, so a record may appear as another \
                 message: see docs/schema-formats.md"
            ));
        }
        Ok(match decoded {
            Ok((text, schema)) => Shown::Decoded { encoding, text, schema },
            Err(reason) => Shown::Undecodable(reason),
        })
    }
}
