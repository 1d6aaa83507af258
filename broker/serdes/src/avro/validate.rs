//! The checks of a new schema: the syntax of names and the types of defaults.

use super::{Budget, Fault, Field, Id, Kind, Schema, deeper, split_name};
use crate::Error;
use crate::json::Json;

const STEPS_MAX: usize = 2_000_000;

impl Schema {
    pub(crate) fn validate(&self) -> Result<(), Error> {
        self.validate_with(true)
    }

    /// The strict checks are those of Confluent's registry for a new schema, and cover the
    /// references too. The others are what Java's clients need to parse the schema.
    pub(crate) fn validate_with(&self, is_strict: bool) -> Result<(), Error> {
        let mut budget = Budget(STEPS_MAX);
        let first = if is_strict { 0 } else { self.first_own };
        for node in &self.nodes[first..] {
            let Some(named) = &node.named else { continue };
            let in_type =
                |fault: Fault| Error::new(format!("{}: {}", node.describe(), Error::from(fault)));
            let check = |name: &str| check_name(name, is_strict);
            check(split_name(&named.name).1).map_err(in_type)?;
            if is_strict {
                let aliases = named.aliases.iter().map(|alias| split_name(alias).1);
                named.name.split('.').chain(aliases).try_for_each(check).map_err(in_type)?;
            }
            match &node.kind {
                Kind::Enum { symbols, .. } => {
                    symbols.iter().try_for_each(|symbol| check(symbol)).map_err(in_type)?
                }
                Kind::Record { fields, .. } => {
                    for (name, field) in fields.iter() {
                        let mut checked = check(name);
                        if is_strict && checked.is_ok() {
                            checked = self.check_default(field, &mut budget);
                        }
                        checked.map_err(|fault| in_type(fault.in_field(name)))?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check_default(&self, field: &Field, budget: &mut Budget) -> Result<(), Fault> {
        match &field.default {
            Some(default) if !self.has_valid_default(field, 0, budget) => {
                budget.spend(0)?;
                Err(format!("the default {default} is not a valid {}", self[field.node].describe())
                    .into())
            }
            _ => Ok(()),
        }
    }

    /// Only a field's own default can spell a number that JSON lacks.
    fn has_valid_default(&self, field: &Field, depth: usize, budget: &mut Budget) -> bool {
        match (&self[field.node].kind, &field.default) {
            (Kind::Float | Kind::Double, Some(Json::String(text))) => {
                matches!(text.as_str(), "NaN" | "Infinity" | "+Infinity" | "-Infinity")
            }
            (_, Some(default)) => self.admits(field.node, default, depth, budget),
            (_, None) => false,
        }
    }

    /// As lenient as Java, so that every schema of a Java producer registers. False once the budget
    /// is spent.
    fn admits(&self, id: Id, value: &Json, depth: usize, budget: &mut Budget) -> bool {
        let (Ok(inner), Ok(())) = (deeper(depth), budget.spend(0)) else { return false };
        match (&self[id].kind, value) {
            (Kind::Null, Json::Null)
            | (Kind::Boolean, Json::Bool(_))
            | (Kind::Float | Kind::Double, Json::Number(_))
            | (Kind::Bytes | Kind::String | Kind::Enum { .. } | Kind::Fixed(_), Json::String(_)) => {
                true
            }
            (Kind::Int, Json::Number(number)) => {
                number.as_i64().is_some_and(|number| i32::try_from(number).is_ok())
            }
            (Kind::Long, Json::Number(number)) => number.is_i64(),
            (Kind::Array(id), Json::Array(items)) => {
                items.iter().all(|item| self.admits(*id, item, inner, budget))
            }
            (Kind::Map(id), Json::Object(members)) => {
                members.values().all(|item| self.admits(*id, item, inner, budget))
            }
            (Kind::Union(union), _) => {
                union.branches.values().any(|&id| self.admits(id, value, depth, budget))
            }
            (Kind::Record { fields, .. }, Json::Object(members)) => {
                fields.iter().all(|(name, field)| {
                    budget.spend(name.len()).is_ok()
                        && match members.get(name) {
                            Some(member) => self.admits(field.node, member, inner, budget),
                            None => self.has_valid_default(field, inner, budget),
                        }
                })
            }
            _ => false,
        }
    }
}

fn check_name(name: &str, is_strict: bool) -> Result<(), Fault> {
    if name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_alphanumeric() || c == '_')
        && (name.is_ascii() || !is_strict)
    {
        return Ok(());
    }
    let letters = if is_strict { "ASCII letters" } else { "letters" };
    Err(format!(
        "the name {name:?} must consist of {letters}, digits and _, and not start with a digit"
    )
    .into())
}
