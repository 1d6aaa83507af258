//! Whether a reader's schema resolves everything that a writer's schema can write.
//!
//! The check builds the graph of all pairs of types that resolution can reach, and then propagates
//! failures to the root pair. A cycle without a failure is compatible. Nothing recurses, because a
//! chain of named types can be very long.

use std::collections::HashMap;
use std::iter::{once, successors};

use super::{Budget, Fault, Fields, Id, Kind, Node, Schema, list, split_name};
use crate::INCOMPATIBILITIES_MAX;

const STEPS_MAX: usize = 8_000_000;
/// The charge for what stays in memory, which allows about 250,000 edges and violations.
const STORED_COST: usize = 1000;
/// A longer path loses its start.
const PATH_STEPS_MAX: usize = 64;

impl Schema {
    pub(crate) fn incompatibilities(&self, writer: &Self) -> Vec<String> {
        let mut graph = Graph {
            reader: self,
            writer,
            pairs: Vec::new(),
            indexes: HashMap::new(),
            budget: Budget(STEPS_MAX),
        };
        let root = split_name(self[self.root].label()).1;
        if let Err(fault) = graph.build() {
            return vec![format!("SCHEMA_TOO_COMPLEX at {root}: {}", fault.reason)];
        }
        graph.propagate();
        graph.report(root)
    }
}

struct Graph<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    /// The root pair is first.
    pairs: Vec<Pair<'a>>,
    indexes: HashMap<(Id, Id), usize>,
    budget: Budget,
}

#[derive(Default)]
struct Pair<'a> {
    reader: Id,
    writer: Id,
    violations: Vec<Violation<'a>>,
    children: Vec<(Step<'a>, usize)>,
    parents: Vec<usize>,
    /// How many children may still fail. A reader's union needs only one of its candidate branches.
    spare: usize,
    failed: bool,
}

/// A separator and a name in a path.
type Step<'a> = [&'a str; 2];

#[derive(Clone, Copy)]
enum Violation<'a> {
    Type,
    Name,
    Size { reader: usize, writer: usize },
    Symbols,
    Branch,
    Default { field: &'a str },
    Alias { field: &'a str },
}

impl<'a> Graph<'a> {
    fn build(&mut self) -> Result<(), Fault> {
        let mut next = self.pair(self.reader.root, self.writer.root);
        while next < self.pairs.len() {
            self.expand(next)?;
            next += 1;
        }
        Ok(())
    }

    fn pair(&mut self, reader: Id, writer: Id) -> usize {
        *self.indexes.entry((reader, writer)).or_insert_with(|| {
            self.pairs.push(Pair { reader, writer, ..Pair::default() });
            self.pairs.len() - 1
        })
    }

    fn link(&mut self, parent: usize, step: Step<'a>, reader: Id, writer: Id) -> Result<(), Fault> {
        let child = self.pair(reader, writer);
        self.pairs[child].parents.push(parent);
        self.pairs[parent].children.push((step, child));
        self.budget.spend(STORED_COST)
    }

    fn fail(&mut self, at: usize, violation: Violation<'a>) -> Result<(), Fault> {
        self.pairs[at].violations.push(violation);
        self.pairs[at].failed = true;
        self.budget.spend(STORED_COST)
    }

    fn expand(&mut self, at: usize) -> Result<(), Fault> {
        let Pair { reader: reader_id, writer: writer_id, .. } = self.pairs[at];
        let (reader, writer) = (&self.reader[reader_id], &self.writer[writer_id]);
        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(union)) => {
                return union
                    .branches
                    .values()
                    .try_for_each(|&branch| self.link(at, ["", ""], reader_id, branch));
            }
            (Kind::Union(union), _) => {
                let has_choice =
                    union.branches.len() > 1 + usize::from(union.branches.contains_key("null"));
                for (label, &branch) in &union.branches {
                    self.budget.spend(label.len() + writer.label().len())?;
                    if kinds_match(&self.reader[branch], writer)
                        && names_match(&self.reader[branch], writer)
                    {
                        let step = if has_choice { [":", split_name(label).1] } else { ["", ""] };
                        self.link(at, step, branch, writer_id)?;
                    }
                }
                match self.pairs[at].children.len() {
                    0 => self.fail(at, Violation::Branch)?,
                    candidates => self.pairs[at].spare = candidates - 1,
                }
            }
            _ if !kinds_match(reader, writer) => self.fail(at, Violation::Type)?,
            _ if !names_match(reader, writer) => self.fail(at, Violation::Name)?,
            _ => {}
        }
        match (&reader.kind, &writer.kind) {
            (&Kind::Array(reader), &Kind::Array(writer)) => {
                self.link(at, ["[]", ""], reader, writer)
            }
            (&Kind::Map(reader), &Kind::Map(writer)) => self.link(at, ["{}", ""], reader, writer),
            (&Kind::Fixed(reader), &Kind::Fixed(writer)) if reader != writer => {
                self.fail(at, Violation::Size { reader, writer })
            }
            (Kind::Enum { symbols: known, default: None }, Kind::Enum { symbols, .. }) => {
                symbols.iter().try_for_each(|symbol| self.budget.spend(symbol.len()))?;
                if symbols.is_subset(known) { Ok(()) } else { self.fail(at, Violation::Symbols) }
            }
            (Kind::Record { fields: reader, .. }, Kind::Record { fields: writer, .. }) => {
                self.fields(at, reader, writer)
            }
            _ => Ok(()),
        }
    }

    fn fields(&mut self, at: usize, reader: &'a Fields, writer: &Fields) -> Result<(), Fault> {
        for (name, field) in reader {
            let names = once(name).chain(field.aliases.iter().filter(|&alias| alias != name));
            names.clone().try_for_each(|name| self.budget.spend(name.len()))?;
            let mut written = names.filter_map(|name| writer.get(name));
            match (written.next(), written.next()) {
                (Some(written), None) => self.link(at, [".", name], field.node, written.node)?,
                (Some(_), Some(_)) => self.fail(at, Violation::Alias { field: name })?,
                (None, _) if field.default.is_none() => {
                    self.fail(at, Violation::Default { field: name })?
                }
                (None, _) => {}
            }
        }
        Ok(())
    }

    fn propagate(&mut self) {
        let mut failed: Vec<usize> =
            (0..self.pairs.len()).filter(|&at| self.pairs[at].failed).collect();
        while let Some(child) = failed.pop() {
            for at in std::mem::take(&mut self.pairs[child].parents) {
                let parent = &mut self.pairs[at];
                if parent.spare > 0 {
                    parent.spare -= 1;
                } else if !std::mem::replace(&mut parent.failed, true) {
                    failed.push(at);
                }
            }
        }
    }

    /// Visits the failed pairs breadth first, so each violation is reported once, with its shortest
    /// path.
    fn report(mut self, root: &'a str) -> Vec<String> {
        let mut found = Vec::new();
        // The pair, the step to it, and the position of the visit that led to it.
        let mut visits = vec![(0, ["", root], None::<usize>)];
        for position in 0.. {
            let Some(&(at, ..)) = visits.get(position) else { break };
            if !std::mem::take(&mut self.pairs[at].failed) {
                continue;
            }
            let pair = &self.pairs[at];
            for &violation in pair.violations.iter().take(INCOMPATIBILITIES_MAX - found.len()) {
                let trail = successors(Some(position), |&position| visits[position].2);
                let steps: Vec<_> =
                    trail.take(PATH_STEPS_MAX).map(|position| visits[position].1).collect();
                let path: String = steps.into_iter().rev().flatten().collect();
                found.push(violation.explain(
                    &path,
                    &self.reader[pair.reader],
                    &self.writer[pair.writer],
                ));
            }
            visits.extend(pair.children.iter().map(|&(step, child)| (child, step, Some(position))));
        }
        found
    }
}

/// Whether the kinds are equal, or the writer's can be promoted.
fn kinds_match(reader: &Node, writer: &Node) -> bool {
    use Kind::{Bytes, Double, Float, Int, Long, String};
    match (&reader.kind, &writer.kind) {
        (Long, Int)
        | (Float, Int | Long)
        | (Double, Int | Long | Float)
        | (Bytes, String)
        | (String, Bytes) => true,
        (reader, writer) => std::mem::discriminant(reader) == std::mem::discriminant(writer),
    }
}

fn names_match(reader: &Node, writer: &Node) -> bool {
    let (Some(reader), Some(writer)) = (&reader.named, &writer.named) else { return true };
    split_name(&reader.name).1 == split_name(&writer.name).1
        || reader.aliases.contains(&writer.name)
}

impl Violation<'_> {
    fn explain(self, path: &str, reader_node: &Node, writer_node: &Node) -> String {
        let (reader, writer) = (reader_node.describe(), writer_node.describe());
        match self {
            Self::Type => format!(
                "TYPE_MISMATCH at {path}: the reader's {reader} cannot read the writer's {writer}"
            ),
            Self::Name => format!(
                "NAME_MISMATCH at {path}: the reader's {reader} has no alias for the writer's {writer}"
            ),
            Self::Size { reader, writer } => format!(
                "FIXED_SIZE_MISMATCH at {path}: the reader's size is {reader} and the writer's is {writer}"
            ),
            Self::Symbols => {
                let missing = match (&reader_node.kind, &writer_node.kind) {
                    (Kind::Enum { symbols: known, .. }, Kind::Enum { symbols, .. }) => {
                        list(symbols.difference(known))
                    }
                    _ => String::new(),
                };
                format!(
                    "MISSING_ENUM_SYMBOLS at {path}: the reader's {reader} has no default and lacks the writer's {missing}"
                )
            }
            Self::Branch => format!(
                "MISSING_UNION_BRANCH at {path}: the reader's {reader} has no branch for the writer's {writer}"
            ),
            Self::Default { field } => format!(
                "READER_FIELD_MISSING_DEFAULT_VALUE at {path}.{field}: the reader's field '{field}' has no default and the writer lacks it"
            ),
            Self::Alias { field } => format!(
                "AMBIGUOUS_FIELD_ALIAS at {path}.{field}: the reader's field '{field}' and its aliases match several of the writer's fields"
            ),
        }
    }
}
