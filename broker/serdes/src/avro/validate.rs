//! The checks of a new schema: the syntax of names and the types of defaults.

use super::{Budget, Fault, Field, Id, Kind, Schema, deeper, split_name};
use crate::Error;
use crate::json::Json;

const STEPS_MAX: usize = 2_000_000;

impl Schema {
    pub(crate) fn validate(&self) -> Result<(), Error> {
        self.validate_with(true)
    }

    /// Namespaces are not checked: Java accepted any before Avro 1.12, and connectors derive them
    /// from topic names.
    pub(crate) fn validate_with(&self, checks_defaults: bool) -> Result<(), Error> {
        let mut budget = Budget(STEPS_MAX);
        for node in self.nodes[self.first_own..].iter().filter(|node| node.named.is_some()) {
            let (_, simple) = split_name(node.label());
            let in_type =
                |fault: Fault| Error::new(format!("{}: {}", node.describe(), Error::from(fault)));
            check_name(simple).map_err(in_type)?;
            match &node.kind {
                Kind::Enum { symbols, .. } => {
                    symbols.iter().try_for_each(|symbol| check_name(symbol)).map_err(in_type)?
                }
                Kind::Record { fields, .. } => {
                    for (name, field) in fields.iter() {
                        let mut checked = check_name(name);
                        if checks_defaults && checked.is_ok() {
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
            Some(default) if !self.admits(field.node, default, 0, budget) => {
                budget.spend(0)?;
                Err(format!("the default {default} is not a valid {}", self[field.node].describe())
                    .into())
            }
            _ => Ok(()),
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
            (Kind::Float | Kind::Double, Json::String(text)) => {
                matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity")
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
                    let member = members.get(name).or(field.default.as_ref());
                    budget.spend(name.len()).is_ok()
                        && member
                            .is_some_and(|member| self.admits(field.node, member, inner, budget))
                })
            }
            _ => false,
        }
    }
}

fn check_name(name: &str) -> Result<(), Fault> {
    if name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_alphanumeric() || c == '_')
    {
        return Ok(());
    }
    Err(format!(
        "the name {name:?} must consist of letters, digits and _, and not start with a digit"
    )
    .into())
}
