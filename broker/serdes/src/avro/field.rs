//! Finds the types of a field.

use std::collections::{HashMap, HashSet};

use super::encode::STEPS_BASE;
use super::{Budget, Fields, Id, Kind, Logical, Node, Schema, split_name};
use crate::{AddedField, Field, FieldType};

/// A record that lacks the first name of the rest of a path.
type Lacking<'a> = (&'a str, &'a Fields, &'a [&'a str]);

impl Schema {
    pub(crate) fn field(&self, path: &[&str]) -> Field {
        let mut field = Field::default();
        self.walk(vec![(self.root, path)], &mut field);
        field
    }

    /// As [`Self::field`], with the fields that Avro's schema resolution fills for `reader`.
    pub(crate) fn field_for(&self, reader: &Self, path: &[&str]) -> Field {
        let (mut field, mut budget) = (Field::default(), Budget(STEPS_BASE));
        let (records, mut pending) = (reader.records_by_name(), Vec::new());
        let mut lacking = self.walk(vec![(self.root, path)], &mut field);
        let mut followed = HashSet::new();
        while let Some((name, own, path)) = lacking.pop() {
            let record = records.get(name).or_else(|| records.get(split_name(name).1));
            let Some(added) = record.and_then(|it| it.get(path[0])) else { continue };
            // A renamed field has the writer's value.
            if let Some((alias, it)) = added.aliases.iter().find_map(|it| own.get_key_value(it)) {
                field.renamed.push((path.len(), alias.clone()));
                if followed.insert((it.node, path.len())) {
                    lacking.extend(self.walk(vec![(it.node, &path[1..])], &mut field));
                }
            } else if let Some(default) = reader.default_json(added, &mut budget) {
                let siblings = own.keys().cloned().collect();
                field.added.push(AddedField { siblings, names_left: path.len(), default });
                pending.push((added.node, &path[1..]));
            }
        }
        reader.walk(pending, &mut field);
        field
    }

    /// The fields of each record, by its full name, its aliases and its simple name.
    fn records_by_name(&self) -> HashMap<&str, &Fields> {
        let mut records = HashMap::new();
        for node in &self.nodes {
            if let (Kind::Record { fields, .. }, Some(named)) = (&node.kind, &node.named) {
                records.insert(named.name.as_str(), &**fields);
                let aliases = named.aliases.iter().map(String::as_str);
                for name in aliases.chain([split_name(&named.name).1]) {
                    records.entry(name).or_insert(&**fields);
                }
            }
        }
        records
    }

    /// Adds the types at the ends of these paths to `field`.
    fn walk<'a>(
        &'a self,
        mut pending: Vec<(Id, &'a [&'a str])>,
        field: &mut Field,
    ) -> Vec<Lacking<'a>> {
        let (mut lacking, mut seen) = (Vec::new(), HashSet::new());
        while let Some((id, path)) = pending.pop() {
            if !seen.insert((id, path.len())) {
                continue;
            }
            match (&self[id].kind, path) {
                (Kind::Array(items), _) => pending.push((*items, path)),
                (Kind::Union(union), _) => {
                    for (label, branch) in union.branches.iter().filter(|it| it.0 != "null") {
                        field.wrappers.push((path.len(), label.clone()));
                        pending.push((*branch, path));
                        if path.first() == Some(&label.as_str()) {
                            pending.push((*branch, &path[1..]));
                        }
                    }
                }
                (Kind::Record { fields, .. }, [name, rest @ ..]) => match fields.get(*name) {
                    Some(it) => pending.push((it.node, rest)),
                    None => lacking.push((self[id].label(), &**fields, path)),
                },
                (Kind::Map(values), [_, rest @ ..]) => pending.push((*values, rest)),
                (_, []) => add(field, &self[id]),
                _ => {}
            }
        }
        lacking
    }
}

fn add(field: &mut Field, node: &Node) {
    let is_uuid = || {
        let name = node.properties.as_ref().and_then(|it| it.get("logicalType")?.as_str());
        name == Some("uuid")
    };
    field.types.insert(match (&node.kind, node.logical) {
        (_, Some(Logical::Temporal(temporal))) => {
            field.overflows_to_number = true;
            temporal.field_type()
        }
        (_, Some(Logical::Decimal(_))) => FieldType::Number,
        (_, Some(Logical::Uuid)) => FieldType::Uuid,
        (Kind::String, _) if is_uuid() => FieldType::Uuid,
        (Kind::String | Kind::Bytes | Kind::Fixed(_), _) => FieldType::Text,
        (Kind::Int | Kind::Long | Kind::Float | Kind::Double, _) => FieldType::Number,
        (Kind::Boolean, _) => FieldType::Boolean,
        (Kind::Enum { symbols, .. }, _) => {
            field.symbols.extend(symbols.iter().cloned());
            FieldType::Enum
        }
        (Kind::Record { .. } | Kind::Map(_), _) => FieldType::Object,
        (Kind::Null | Kind::Undefined | Kind::Array(_) | Kind::Union(_), _) => return,
    });
}
