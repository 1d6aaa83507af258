//! The compatibility check: a proof that the reader accepts every value that the writer accepts.
//!
//! The writer's values are divided into [cases](case), and each constraint of the reader must
//! follow from what is known about a case. Knowing too little can only cause a rejection, so every
//! rule may ignore a constraint of the writer, but none may ignore a constraint of the reader.

mod arrays;
mod case;
mod combinators;
mod issues;
mod objects;
mod scalars;

use std::collections::HashMap;

use indexmap::{IndexMap, IndexSet};
use jsonschema::Validator;

use self::case::Case;
use self::issues::Issues;
use super::facets::Kind;
use super::graph::{Graph, Subschema};

/// The work of one check. A step is about one lookup or small allocation.
const STEPS_MAX: usize = 5_000_000;
/// The steps for a goal or an issue, both of which stay in memory.
const ENTRY_STEPS: usize = 16;
/// Nested calls of `prove` and `apply`; a level of properties takes two.
const DEPTH_MAX: usize = 400;

/// The check ran out of steps or depth.
struct Exhausted;

type Checked<T = Issues> = Result<T, Exhausted>;

/// The claim that a value that matches all the first subschemas matches the second.
type Goal<'a> = (Vec<Subschema<'a>>, Subschema<'a>);

pub(super) fn incompatibilities(reader: &Graph, writer: &Graph) -> Vec<String> {
    if let Some(error) = reader.unsupported.as_ref().or(writer.unsupported.as_ref()) {
        return vec![format!("SCHEMA_TOO_COMPLEX at #: {error}")];
    }
    let mut checker = Checker {
        any: reader.at(Graph::ANY),
        never: reader.at(Graph::NEVER),
        steps: STEPS_MAX,
        depth: 0,
        assumed: IndexSet::new(),
        deferred: Vec::new(),
        failed: HashMap::new(),
        compared: HashMap::new(),
        patterns: HashMap::new(),
    };
    match checker.run(writer.at(writer.root), reader.at(reader.root)) {
        Ok(issues) => issues.messages(),
        Err(Exhausted) => vec![
            "SCHEMA_TOO_COMPLEX at #: comparing the reader with the writer exceeded the work \
             limit; simplify the schema, or register it with compatibility NONE"
                .to_owned(),
        ],
    }
}

struct Checker<'a> {
    any: Subschema<'a>,
    never: Subschema<'a>,
    steps: usize,
    depth: usize,
    /// Goals that are proved, deferred or in progress. Each may rest on those before it.
    assumed: IndexSet<Goal<'a>>,
    /// Goals that were assumed because the stack was deep, and still need a proof.
    deferred: Vec<Goal<'a>>,
    failed: HashMap<Goal<'a>, Issues>,
    compared: HashMap<(Subschema<'a>, Subschema<'a>), bool>,
    /// `None` for a pattern that cannot be matched in linear time.
    patterns: HashMap<&'a str, Option<Validator>>,
}

impl<'a> Checker<'a> {
    fn spend(&mut self, steps: usize) -> Checked<()> {
        self.steps = self.steps.checked_sub(steps).ok_or(Exhausted)?;
        Ok(())
    }

    fn nested(&mut self, check: impl FnOnce(&mut Self) -> Checked) -> Checked {
        if self.depth == DEPTH_MAX {
            return Err(Exhausted);
        }
        self.depth += 1;
        let issues = check(self)?;
        self.depth -= 1;
        self.spend(1 + issues.len() * ENTRY_STEPS)?;
        Ok(issues)
    }

    /// Checks the root and then the deferred goals. If one of those fails, the proofs that assumed
    /// it are void, and the check starts again with that knowledge.
    fn run(&mut self, writer: Subschema<'a>, reader: Subschema<'a>) -> Checked {
        let mut issues = self.part(vec![writer], reader)?;
        while issues.is_empty()
            && let Some(goal) = self.deferred.pop()
        {
            let found = self.prove_goal(&goal)?;
            if !found.is_empty() {
                self.failed.insert(goal, found);
                self.assumed.clear();
                self.deferred.clear();
                issues = self.part(vec![writer], reader)?;
            }
        }
        Ok(issues)
    }

    /// Checks the root, a property or an item. A goal that recurs is assumed to hold, which is an
    /// induction on the depth of the value; so never call this for the value under examination.
    fn part(&mut self, writers: Vec<Subschema<'a>>, reader: Subschema<'a>) -> Checked {
        self.spend(ENTRY_STEPS + writers.len())?;
        let writers: IndexSet<_> = writers.into_iter().map(Subschema::target).collect();
        let goal: Goal<'a> = (writers.into_iter().collect(), reader.target());
        if let Some(issues) = self.failed.get(&goal).cloned() {
            self.spend(issues.len() * ENTRY_STEPS)?;
            return Ok(issues);
        }
        let mut issues = Issues::default();
        if self.is_among(goal.1, goal.0.iter().copied())? {
            return Ok(issues);
        }
        let (position, is_new) = self.assumed.insert_full(goal.clone());
        if !is_new {
            return Ok(issues);
        }
        if self.depth > DEPTH_MAX / 2 {
            self.deferred.push(goal);
            return Ok(issues);
        }
        issues = self.prove_goal(&goal)?;
        if !issues.is_empty() {
            self.assumed.truncate(position);
            self.failed.insert(goal, issues.clone());
        }
        Ok(issues)
    }

    fn prove_goal(&mut self, goal: &Goal<'a>) -> Checked {
        let mut issues = Issues::default();
        for kind in Kind::ALL {
            if goal.0.iter().all(|writer| writer.facets().allows(kind)) {
                issues.extend(self.prove_with(&Case::new(kind), &goal.0, goal.1)?);
            }
            if goal.1.is_never() && !issues.is_empty() {
                break;
            }
        }
        Ok(issues)
    }

    /// Checks the values of a case that also match `extra`.
    fn prove_with(
        &mut self,
        case: &Case<'a>,
        extra: &[Subschema<'a>],
        reader: Subschema<'a>,
    ) -> Checked {
        match self.narrow(case, extra)? {
            Some(case) => self.nested(|checker| checker.prove(case, reader)),
            None => Ok(Issues::default()),
        }
    }

    /// Checks a case as a whole, and if that fails, branch by branch or value by value.
    fn prove(&mut self, mut case: Case<'a>, reader: Subschema<'a>) -> Checked {
        let whole = self.apply(&case, reader)?;
        let mut issues = Issues::default();
        if whole.is_empty() || self.is_impossible(&case)? {
            return Ok(issues);
        }
        if let Some((union, keyword)) = case.unions.pop() {
            return self.prove_branches(case, union, keyword, reader);
        }
        match case.values.take() {
            Some(values) if values.len() > 1 && !reader.node.edges.is_empty() => {
                for value in values {
                    case.values = Some(vec![value]);
                    issues.extend(self.apply(&case, reader)?);
                }
                Ok(issues)
            }
            _ => Ok(whole),
        }
    }

    /// Checks each constraint of the reader against a case.
    fn apply(&mut self, case: &Case<'a>, reader: Subschema<'a>) -> Checked {
        let reader = reader.target();
        self.nested(|checker| {
            if !reader.facets().allows(case.kind) {
                return Ok(scalars::type_narrowed(case.kind, reader.facets()));
            }
            if checker.is_among(reader, case.schemas.iter().copied())? {
                return Ok(Issues::default());
            }
            let mut issues = checker.scalars(case, reader.facets())?;
            match case.kind {
                Kind::Array => issues.extend(checker.array(case, reader)?),
                Kind::Object => issues.extend(checker.object(case, reader)?),
                _ => {}
            }
            issues.extend(checker.combinators(case, reader)?);
            Ok(issues)
        })
    }

    /// Whether `schema` adds nothing to `others`, because it is empty or equals one of them.
    fn is_among(
        &mut self,
        schema: Subschema<'a>,
        others: impl Iterator<Item = Subschema<'a>>,
    ) -> Checked<bool> {
        if schema.is_any() || schema.is_never() {
            return Ok(schema.is_any());
        }
        for other in others {
            if self.same(other, schema)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether two subschemas have the same constraints at every depth.
    fn same(&mut self, a: Subschema<'a>, b: Subschema<'a>) -> Checked<bool> {
        // Each pair has the index of the pair that led to it.
        let mut pairs = IndexMap::from([((a.target(), b.target()), None)]);
        let mut next = 0;
        while let Some((&(a, b), _)) = pairs.get_index(next) {
            let is_alike =
                a.node.weight == b.node.weight && a.node.edges.len() == b.node.edges.len();
            let known = if is_alike { self.compared.get(&(a, b)).copied() } else { Some(false) };
            self.spend(if known.is_some() { 2 } else { 4 + a.node.weight })?;
            let edges = || a.node.edges.iter().zip(&b.node.edges);
            let is_equal = known.unwrap_or_else(|| {
                a.facets() == b.facets()
                    && edges().all(|(x, y)| x.keyword == y.keyword && x.name == y.name)
            });
            if !is_equal {
                // A difference that was free to find is not worth its memory.
                let mut differing = if known.is_some() { pairs[next] } else { Some(next) };
                while let Some((&pair, &parent)) = differing.and_then(|at| pairs.get_index(at)) {
                    self.compared.insert(pair, false);
                    differing = parent;
                }
                return Ok(false);
            }
            if known.is_none() {
                for (x, y) in edges() {
                    pairs.entry((a.follow(x).target(), b.follow(y).target())).or_insert(Some(next));
                }
            }
            next += 1;
        }
        self.compared.extend(pairs.into_keys().map(|pair| (pair, true)));
        Ok(true)
    }
}
