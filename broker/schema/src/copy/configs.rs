//! Copies configs so that each scope gets here what applies to it at the source.
//!
//! Registries inherit in different ways. Confluent's takes a scope's config whole, up to 8.4, and
//! this one merges the fields of several. Apicurio makes up a level for a subject that has none.

use std::collections::BTreeSet;

use serde_json::Value;

use super::edits::{self, Edit};
use super::requests::{Body, has_code};
use super::round::{Progress, Round, Step};
use super::{Depth, Part, Reason, Sides, responses};
use crate::api::{LEVEL, LEVELS};
use crate::error::{NO_CONFIG, NO_SUBJECT};
use crate::listing::segment;
use crate::record::{KeyType, Object, to_json};
use crate::{State, subject};

fn path(scope: &str, is_effective: bool) -> String {
    let slash = if scope.is_empty() { "" } else { "/" };
    let query = if is_effective { "?defaultToGlobal=true" } else { "" };
    format!("/config{slash}{}{query}", segment(scope))
}

/// A config and the name of a field that it has lost, or `None` if the scope has no config.
fn parse(body: Body) -> Result<Option<(Object, Option<String>)>, Reason> {
    match body.and_then(|it| responses::config(&it)) {
        Err(reason) if has_code(&reason, [NO_CONFIG, NO_SUBJECT]) => Ok(None),
        other => other.map(Some),
    }
}

/// The value with which a field has no effect, if there is one.
fn neutral(field: &str) -> Option<Value> {
    match field {
        "normalize" | "validateFields" => Some(false.into()),
        "validateNewSchemas" => Some(true.into()),
        "compatibilityPolicy" => Some("STRICT".into()),
        "compatibilityGroup" => Some("".into()),
        _ => None,
    }
}

/// What applies to a scope here if it has no config of its own.
fn inherited(state: &State, scope: &str) -> Object {
    let parents = subject::scopes(scope).into_iter().filter(|it| *it != scope);
    let mut config = Object::from_iter([(LEVEL.to_owned(), LEVELS[0].into())]);
    config.extend(parents.filter_map(|it| state.setting(KeyType::Config, it)).flatten());
    config
}

impl<S: Sides> Round<'_, S> {
    /// A scope's config is written after those that it inherits from.
    pub(super) fn copy_configs(&mut self) -> Step<(), S> {
        let state = self.state()?;
        let own = state.with_prefix("").filter(|it| {
            let is_equal = self.progress(&it.name()) == Some(Progress::Settled)
                || self.skipped.contains(&it.subject) && self.options.settled.reaches(it);
            !it.is_deleted && !is_equal && !edits::is_copy(it, &self.options.mirror)
        });
        let own = BTreeSet::from_iter(own.flat_map(|it| subject::scopes(&it.subject)));
        let contexts = self.subjects.contexts().into_iter().filter(|it| !it.is_empty()).collect();
        let aliases = self.aliases.iter().filter(|it| state.alias(it.0).as_ref() != Some(it.1));
        let mut subjects = BTreeSet::from_iter(aliases.map(|it| it.0.clone()));
        subjects.extend(self.examined.keys().map(ToString::to_string));
        if self.options.depth == Depth::Final {
            subjects.extend(self.skipped.iter().map(ToString::to_string));
        }
        let globals = ["", subject::GLOBAL].map(|it| vec![it.to_owned()]);
        for scopes in globals.into_iter().chain([contexts, Vec::from_iter(subjects)]) {
            if !scopes.is_empty() {
                self.copy_scopes(&scopes, &own)?;
                self.flush()?;
            }
        }
        Ok(())
    }

    /// `own` has the scopes that apply to this cluster's own schemas.
    fn copy_scopes(&mut self, scopes: &[String], own: &BTreeSet<&str>) -> Step<(), S> {
        let state = self.state()?;
        let set = |round: &mut Self, scope: &str, theirs| {
            round.set_config(&state, scope, theirs, own.contains(scope))
        };
        // The scopes that are asked what applies to them, with their own level if they have a config.
        let mut asked = Vec::new();
        self.each(
            scopes,
            |scope| path(scope, scope.is_empty()),
            |round, scope, body| {
                match parse(body) {
                    // Most registries do not know this scope.
                    Err(Reason::Status(400..500, _)) if scope == subject::GLOBAL => {}
                    Err(reason) => round.lose(Part::Config(scope.clone()), reason),
                    Ok(theirs) if subject::is_global(scope) => set(round, scope, theirs)?,
                    Ok(None) if !subject::split(scope).1.is_empty() => set(round, scope, None)?,
                    Ok(theirs) => {
                        asked.push((scope.clone(), theirs.map(|mut it| it.0.remove(LEVEL))))
                    }
                }
                Ok(())
            },
        )?;
        self.each(
            &asked,
            |it| path(&it.0, true),
            |round, (scope, level), body| match parse(body) {
                Ok(theirs) => {
                    let is_needed = |(effective, _): &(Object, _)| {
                        level.as_ref().is_some_and(|it| it.as_ref() == effective.get(LEVEL))
                            || *effective != inherited(&state, scope)
                    };
                    set(round, scope, theirs.filter(is_needed))
                }
                Err(reason) => {
                    round.lose(Part::Config(scope.clone()), reason);
                    Ok(())
                }
            },
        )
    }

    fn set_config(
        &mut self,
        state: &State,
        scope: &str,
        theirs: Option<(Object, Option<String>)>,
        has_own: bool,
    ) -> Step<(), S> {
        let (part, (mut theirs, refused)) =
            (|| Part::Config(scope.to_owned()), theirs.unwrap_or_default());
        refused.into_iter().for_each(|it| self.note(part(), Reason::Field(it)));
        // This scope may only repeat the global config.
        let is_repeated = scope == subject::GLOBAL && self.global.as_ref() == Some(&theirs);
        if scope.is_empty() {
            self.global = Some(theirs.clone());
        }
        if !theirs.is_empty() && !has_own {
            for (field, value) in inherited(state, scope) {
                match neutral(&field) {
                    _ if theirs.contains_key(&field) || [LEVEL, "alias"].contains(&&*field) => {}
                    Some(neutral) if neutral == value => {}
                    Some(neutral) => drop(theirs.insert(field, neutral)),
                    None => self.note(part(), Reason::Inherited(field)),
                }
            }
        }
        if edits::has_config(state, scope, &theirs) || has_own && is_repeated {
            return Ok(());
        }
        if has_own {
            self.note(part(), Reason::OwnSchemas);
            return Ok(());
        }
        let bytes = to_json(&theirs).len();
        self.edit(Edit::Config(scope.to_owned(), theirs), bytes)
    }
}
