//! Finds the types of a field.

use std::collections::HashSet;

use super::{Kind, Logical, Node, Schema};
use crate::{Field, FieldType};

impl Schema {
    pub(crate) fn field(&self, path: &[&str]) -> Field {
        let (mut field, mut seen) = (Field::default(), HashSet::new());
        let mut pending = vec![(self.root, path)];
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
                (Kind::Record { fields, .. }, [name, rest @ ..]) => {
                    pending.extend(fields.get(*name).map(|it| (it.node, rest)));
                }
                (Kind::Map(values), [_, rest @ ..]) => pending.push((*values, rest)),
                (_, []) => add(&mut field, &self[id]),
                _ => {}
            }
        }
        field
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
