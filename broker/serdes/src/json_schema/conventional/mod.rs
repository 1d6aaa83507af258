//! The changes that Confluent's registry accepts, although a reader may then reject some values.
//!
//! Unlike `check`, this proves nothing. It pairs the parts of two schemas, and accepts if each part of
//! the reader is at least as wide as its partner. It ignores conditions and overlapping `oneOf`
//! branches, and lets a default stand in for a required property.

mod members;
mod part;

use std::cmp::Ordering;
use std::collections::HashSet;

use self::part::{Kind, Part};
use super::number;
use super::resolve::Resolver;
use crate::json::Json;

const STEPS_MAX: usize = 1_000_000;
const DEPTH_MAX: usize = 150;
/// The text that one step compares.
const STEP_BYTES: usize = 64;

/// With `is_lenient`, objects may also gain optional properties, and lose any.
pub(super) fn tolerates<'a>(
    reader: &'a Resolver<'a>,
    writer: &'a Resolver<'a>,
    is_lenient: bool,
) -> bool {
    let mut check = Check { is_lenient, steps: 0, open: HashSet::new(), is_cut: false };
    check.reads(Part::root(reader), Part::root(writer)) && !check.is_cut
}

type Identity<'a> = (*const Json, Kind<'a>);

struct Check<'a> {
    is_lenient: bool,
    steps: usize,
    /// The pairs that are being compared.
    open: HashSet<[Identity<'a>; 2]>,
    /// A limit has ended the check.
    is_cut: bool,
}

/// Whether the reader lacks the limit `keyword`, or has moved it no further than to `side`.
fn keeps_limit(reader: Part<'_>, writer: Part<'_>, keyword: &str, side: Ordering) -> bool {
    match [reader, writer].map(|it| it.get(keyword).and_then(Json::as_number)) {
        [Some(read), Some(written)] => number::compare(read, written) != side.reverse(),
        [read, _] => read.is_none(),
    }
}

fn keeps_range(reader: Part<'_>, writer: Part<'_>, [min, max]: [&str; 2]) -> bool {
    keeps_limit(reader, writer, min, Ordering::Less)
        && keeps_limit(reader, writer, max, Ordering::Greater)
}

fn reads_number(reader: Part<'_>, writer: Part<'_>) -> bool {
    let steps = [reader, writer].map(|it| it.get("multipleOf").and_then(Json::as_number));
    keeps_range(reader, writer, ["minimum", "maximum"])
        && keeps_range(reader, writer, ["exclusiveMinimum", "exclusiveMaximum"])
        && steps[0].is_none_or(|read| {
            read.as_f64() > Some(0.0) && steps[1].is_some_and(|it| number::is_multiple(it, read))
        })
}

impl<'a> Check<'a> {
    fn spend(&mut self, steps: usize) -> bool {
        self.steps += steps;
        self.is_cut |= self.steps > STEPS_MAX || self.open.len() > DEPTH_MAX;
        !self.is_cut
    }

    fn reads(&mut self, reader: Part<'a>, writer: Part<'a>) -> bool {
        let pair = [reader.identity(), writer.identity()];
        if !self.spend(1) || !self.open.insert(pair) {
            return !self.is_cut;
        }
        let branches = (reader.branches(), writer.branches());
        self.spend([&branches.0, &branches.1].into_iter().flatten().map(|it| it.1.len()).sum());
        let is_read = match branches {
            (Some(read), Some(written)) => self.reads_branches(read, written),
            _ if reader.kind == Kind::Anything || writer.kind == Kind::Nothing => true,
            (Some((keyword, read)), None) => {
                (keyword != "allOf" || read.len() == 1)
                    && read.into_iter().any(|it| self.reads(it, writer))
            }
            (None, Some((keyword, written))) => {
                (keyword == "allOf" || written.len() == 1)
                    && written.into_iter().any(|it| self.reads(reader, it))
            }
            (None, None) => self.reads_part(reader, writer),
        };
        self.open.remove(&pair);
        is_read
    }

    /// Each branch of the shorter list needs a partner of its own.
    fn reads_branches(
        &mut self,
        (reading, read): (&str, Vec<Part<'a>>),
        (writing, written): (&str, Vec<Part<'a>>),
    ) -> bool {
        let is_wider = reading == writing
            || reading == "anyOf"
            || written.len() == 1 && (read.len() == 1 || reading == "oneOf")
            || read.len() == 1 && writing == "allOf";
        let has_fitting_count = match read.len().cmp(&written.len()) {
            Ordering::Greater => reading != "allOf",
            Ordering::Less => writing == "allOf",
            Ordering::Equal => true,
        };
        if !is_wider || !has_fitting_count || !self.spend(read.len() * written.len()) {
            return false;
        }
        let partners = written.iter().map(|written| {
            Vec::from_iter((0..read.len()).filter(|at| self.reads(read[*at], *written)))
        });
        let (partners, mut taken) = (Vec::from_iter(partners), vec![None; read.len()]);
        let paired = (0..written.len())
            .filter(|at| self.pair(*at, &partners, &mut taken, &mut vec![false; read.len()]));
        paired.count() == read.len().min(written.len())
    }

    /// Finds a partner for a branch of the writer, for which earlier ones may change theirs.
    fn pair(
        &mut self,
        branch: usize,
        partners: &[Vec<usize>],
        taken: &mut [Option<usize>],
        tried: &mut [bool],
    ) -> bool {
        let free = partners[branch].iter().filter(|it| taken[**it].is_none());
        let candidates = Vec::from_iter(free.take(1).chain(&partners[branch]).copied());
        self.spend(candidates.len())
            && candidates.into_iter().any(|partner| {
                let is_found = !std::mem::replace(&mut tried[partner], true)
                    && taken[partner].is_none_or(|other| self.pair(other, partners, taken, tried));
                taken[partner] = if is_found { Some(branch) } else { taken[partner] };
                is_found
            })
    }

    fn reads_part(&mut self, reader: Part<'a>, writer: Part<'a>) -> bool {
        let both = |keyword| [reader.get(keyword), writer.get(keyword)];
        let compared = ["enum", "const", "pattern"].into_iter().flat_map(both).flatten();
        if !self.spend(compared.map(|it| it.to_string().len()).sum::<usize>() / STEP_BYTES) {
            return false;
        }
        match (reader.kind, writer.kind) {
            (Kind::Type("number"), Kind::Type("number" | "integer"))
            | (Kind::Type("integer"), Kind::Type("integer")) => reads_number(reader, writer),
            // Kafka Connect has written bytes both as a string and as a number.
            (read, written) if read != written => {
                both("connect.type").iter().all(|it| it.and_then(Json::as_str) == Some("bytes"))
            }
            (Kind::Type("string"), _) => {
                let [read, written] = both("pattern");
                keeps_range(reader, writer, ["minLength", "maxLength"])
                    && (read.is_none() || read == written)
            }
            (Kind::Type("object"), _) => self.reads_object(reader, writer),
            (Kind::Type("array"), _) => self.reads_array(reader, writer),
            (Kind::Keyword("const"), _) => reader.get("const") == writer.get("const"),
            (Kind::Keyword("enum"), _) => {
                let [read, written] = both("enum").map(|it| {
                    HashSet::<_>::from_iter(
                        it.and_then(Json::as_array).into_iter().flatten().map(Json::to_string),
                    )
                });
                self.spend(read.len() + written.len()) && read.is_superset(&written)
            }
            (Kind::Keyword("not"), _) => writer
                .child("not")
                .zip(reader.child("not"))
                .is_some_and(|it| self.reads(it.0, it.1)),
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_value_costs_steps_by_its_size() {
        for (keyword, [open, close]) in
            [("enum", ["[", "]"]), ("const", [""; 2]), ("pattern", [""; 2])]
        {
            let value = "x".repeat(100 * STEP_BYTES);
            let json =
                Json::parse(&format!(r#"{{"type":"string","{keyword}":{open}"{value}"{close}}}"#));
            let json = json.unwrap();
            let schema = Resolver::new(&json, &[]).unwrap();
            let mut check =
                Check { is_lenient: false, steps: 0, open: HashSet::new(), is_cut: false };
            assert!(check.reads(Part::root(&schema), Part::root(&schema)));
            assert!(check.steps >= 200, "{keyword}: {}", check.steps);
        }
    }
}
