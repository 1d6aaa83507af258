//! Generated schemas, changes and records, checked against a model of the wire format.

use std::cell::Cell;
use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use prost_reflect::DynamicMessage;
use prost_reflect::prost::Message;
use serde_json::{Map, Value as Json, json};

use super::Schema;
use super::tests::{assert_round_trips, compile};

/// Neighbours often share an encoding.
const KINDS: &[&str] = &[
    "int32", "int64", "uint32", "uint64", "bool", "E", "sint32", "sint64", "fixed32", "sfixed32",
    "float", "fixed64", "sfixed64", "double", "string", "bytes", "B", "B", "B", "C",
];
/// The field numbers of each of the messages `A` and `B`. `C` is empty.
const SLOTS: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Shape {
    Absent,
    Plain,
    Optional,
    Required,
    Repeated,
    Map,
    Oneof(u8),
}
use Shape::{Absent, Oneof, Optional, Plain, Repeated, Required};

#[derive(Clone, Debug)]
struct Field {
    kind: usize,
    shape: Shape,
    letter: char,
}

#[derive(Clone, Debug)]
struct Model {
    is_proto3: bool,
    enum_values: i64,
    fields: Vec<Field>,
}

fn field() -> impl Strategy<Value = Field> {
    let shapes = vec![
        Absent,
        Absent,
        Plain,
        Plain,
        Optional,
        Required,
        Repeated,
        Shape::Map,
        Oneof(0),
        Oneof(0),
        Oneof(1),
    ];
    (0..KINDS.len(), select(shapes), select(vec!['a', 'b', 'c']))
        .prop_map(|(kind, shape, letter)| Field { kind, shape, letter })
}

fn model() -> impl Strategy<Value = Model> {
    (any::<bool>(), 1..4i64, vec(field(), 2 * SLOTS))
        .prop_map(|(is_proto3, enum_values, fields)| Model { is_proto3, enum_values, fields })
}

impl Model {
    fn change(mut self, (how, slot, other): (u8, usize, Field)) -> Self {
        let field = &mut self.fields[slot];
        match how {
            0 => self.is_proto3 ^= true,
            1 => self.enum_values = self.enum_values % 3 + 1,
            2 => field.letter = other.letter,
            3 => *field = other,
            4 => field.kind = (field.kind + 1) % KINDS.len(),
            5 => field.kind = field.kind.saturating_sub(1),
            _ => field.shape = other.shape,
        }
        self
    }

    /// The name, type and shape for each field number of a message.
    fn fields(&self, message: &str) -> Vec<(String, &'static str, Shape)> {
        let fields =
            self.fields.chunks(SLOTS).nth("ABC".find(message).unwrap()).unwrap_or_default();
        let resolve = |(field, number): (&Field, usize)| {
            let shape = match (field.shape, KINDS[field.kind]) {
                (Plain, "B" | "C") | (Required, "B") => Optional,
                (Plain, _) if !self.is_proto3 => Optional,
                (Required, _) if self.is_proto3 => Optional,
                (shape, _) => shape,
            };
            (format!("{}_f{number}", field.letter), KINDS[field.kind], shape)
        };
        fields.iter().zip(1..).map(resolve).collect()
    }

    /// With `nest`, a nested message follows each field.
    fn message(&self, name: &str, nest: bool) -> String {
        let mut fields: Vec<_> = self.fields(name).into_iter().zip(1..).collect();
        fields.sort_by_key(|(field, _)| field.0.clone());
        let (mut body, mut oneofs) = (String::new(), [String::new(), String::new()]);
        for ((name, kind, shape), number) in fields {
            let tail = format!("{name} = {number};");
            match shape {
                Absent => body += &format!("reserved {number};"),
                Plain => body += &format!("{kind} {tail}"),
                Shape::Map => body += &format!("map<string, {kind}> {tail}"),
                Oneof(index) => oneofs[usize::from(index)] += &format!("{kind} {tail}"),
                label => body += &format!("{} {kind} {tail}", format!("{label:?}").to_lowercase()),
            }
            body.extend(nest.then(|| format!("message N{number} {{}}")));
        }
        for (index, members) in oneofs.iter().enumerate().filter(|(_, members)| !members.is_empty())
        {
            body = format!("oneof o{index} {{ {members} }} {body}");
        }
        format!("message {name} {{ {body} }}")
    }

    /// The header, `A`, and the other types.
    fn parts(&self, nest: bool) -> [String; 3] {
        let values: String = (0..self.enum_values).map(|n| format!("V{n} = {n};")).collect();
        let header = format!("syntax = 'proto{}'; package p;", 2 + u8::from(self.is_proto3));
        [
            header,
            self.message("A", nest),
            format!("{} message C {{}} enum E {{ {values} }}", self.message("B", nest)),
        ]
    }

    fn schema(&self, with_reference: bool) -> Schema {
        let [header, root, rest] = self.parts(false);
        let tail = if with_reference { "import 'rest';" } else { &rest };
        Schema::parse(&format!("{header} {root} {tail}"), &[("rest", &format!("{header} {rest}"))])
            .unwrap()
    }

    /// A scalar of a type, made from `number` by a cast, and the number that it stands for.
    fn scalar(&self, kind: &str, number: i64) -> (Json, i64) {
        let (signed, unsigned) = (i64::from(number as i32), i64::from(number as u32));
        let text = if number == 0 { String::new() } else { format!("é{number}") };
        match kind {
            "E" if (0..self.enum_values).contains(&signed) => (json!(format!("V{signed}")), signed),
            "int32" | "sfixed32" | "E" => (json!(signed), signed),
            // The cast applies to the zigzag form, which keeps the sign and 31 bits.
            "sint32" => {
                let low = (number & 0x7fff_ffff) | (number >> 63 << 31);
                (json!(low), low)
            }
            "uint32" | "fixed32" => (json!(unsigned), unsigned),
            "int64" | "sint64" | "sfixed64" => (json!(number.to_string()), number),
            "uint64" | "fixed64" => (json!(number.cast_unsigned().to_string()), number),
            "bool" => (json!(number != 0), (number != 0).into()),
            "float" | "double" => (json!(f64::from(number as i8) / 2.0), (number as i8).into()),
            "string" => (json!(text), number),
            "bytes" => (json!(STANDARD.encode(text)), number),
            _ => (json!("a scalar was read as a message"), number),
        }
    }
}

/// The values on the wire for each field number. The values of a map have their positions as keys.
type Record = Vec<Vec<Datum>>;

#[derive(Clone)]
enum Datum {
    Scalar(i64),
    Message(Record),
}

fn generate(model: &Model, message: &str, levels: u8, draw: &mut dyn FnMut() -> i64) -> Record {
    let mut chosen = HashSet::new();
    let field = |(_, kind, shape): (String, &str, Shape)| {
        let count = match (shape, draw().rem_euclid(3)) {
            (Required, _) => 1,
            (Absent, _) | (_, 0) => 0,
            _ if kind == "B" && levels == 0 => 0,
            (Repeated | Shape::Map, count) => count,
            (Oneof(index), _) => chosen.insert(index).into(),
            _ => 1,
        };
        let datum = |_| match kind {
            "B" | "C" => Datum::Message(generate(model, kind, levels.saturating_sub(1), draw)),
            _ => Datum::Scalar(model.scalar(kind, draw()).1),
        };
        (0..count)
            .map(datum)
            .filter(|datum| shape != Plain || !matches!(datum, Datum::Scalar(0)))
            .collect()
    };
    model.fields(message).into_iter().map(field).collect()
}

/// The JSON of every value that the model has a field for, or `None` where several messages merge.
fn view(model: &Model, message: &str, record: &Record) -> Option<Json> {
    let mut object = Map::new();
    for ((name, kind, shape), data) in
        model.fields(message).into_iter().zip(record).filter(|(f, _)| f.2 != Absent)
    {
        let values = data.iter().map(|datum| match datum {
            Datum::Scalar(number) => Some(model.scalar(kind, *number).0),
            Datum::Message(record) => view(model, kind, record),
        });
        let mut values: Vec<_> = values.collect::<Option<_>>()?;
        let value = match shape {
            Repeated => Some(values.into()),
            Shape::Map => Some((0..).map(|key| format!("k{key}")).zip(values).collect()),
            _ if kind == "B" && values.len() > 1 => return None,
            _ => values.pop().or_else(|| (shape == Plain).then(|| model.scalar(kind, 0).0)),
        };
        object.extend(value.map(|value| (name, value)));
    }
    Some(object.into())
}

fn numbers() -> impl Strategy<Value = Vec<i64>> {
    vec(prop_oneof![-2..4i64, any::<i64>()], 53)
}

fn runner(cases: u32) -> TestRunner {
    TestRunner::new(Config {
        cases,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Config::default()
    })
}

#[test]
fn an_accepted_reader_gets_the_values_of_the_writer() {
    let [accepted, rejected, compared] = [0; 3].map(Cell::new);
    let cases = (model(), vec((0..10u8, 0..2 * SLOTS, field()), 1..4), any::<bool>(), numbers());
    let outcome = runner(600).run(&cases, |(old, changes, with_reference, numbers)| {
        let new = changes.into_iter().fold(old.clone(), Model::change);
        prop_assume!(old.parts(false) != new.parts(false));
        let [old, new] = [old, new].map(|model| (model.schema(with_reference), model));
        let mut numbers = numbers.into_iter().cycle();
        for ((reader, read), (writer, written)) in [(&old, &new), (&new, &old)] {
            if !reader.incompatibilities(writer).is_empty() {
                rejected.update(|count| count + 1);
                continue;
            }
            accepted.update(|count| count + 1);
            for message in ["A", if with_reference { "A" } else { "B" }].repeat(3) {
                let record = generate(written, message, 2, &mut || numbers.next().unwrap());
                let payload = writer
                    .encode(&view(written, message, &record).unwrap().to_string(), Some(message))?;
                let json: Json = serde_json::from_str(&reader.decode(&payload)?)?;
                if let Some(expected) = view(read, message, &record) {
                    prop_assert_eq!(json, expected);
                    compared.update(|count| count + 1);
                }
            }
        }
        Ok(())
    });
    outcome.unwrap();
    let counts = [accepted, rejected, compared].map(Cell::into_inner);
    println!("accepted, rejected, records: {counts:?}");
    assert!(counts[0] > 400 && counts[1] > 300 && counts[2] > 2400);
}

#[test]
fn all_forms_agree_with_each_other_and_with_the_libraries() {
    let outcome = runner(100).run(&(model(), numbers()), |(model, numbers)| {
        let text = model.parts(true).concat();
        let (schema, compiled) = (Schema::parse(&text, &[])?, compile(&text));
        assert_round_trips(&schema);
        prop_assert_eq!(
            &Schema::parse(&STANDARD.encode(compiled.encode_to_vec()), &[])?.identity(),
            &schema.identity()
        );

        let mut numbers = numbers.into_iter().cycle();
        let json =
            view(&model, "A", &generate(&model, "A", 2, &mut || numbers.next().unwrap())).unwrap();
        let message = compiled.messages().next().unwrap();
        let theirs = DynamicMessage::deserialize(message.clone(), &json)?.encode_to_vec();
        let ours = Schema::parse(&schema.normalized, &[])?.encode(&json.to_string(), None)?;
        prop_assert_eq!(
            DynamicMessage::decode(message.clone(), &ours[1..])?,
            DynamicMessage::decode(message, &theirs[..])?
        );
        prop_assert_eq!(
            serde_json::from_str::<Json>(&schema.decode(&[vec![0], theirs].concat())?)?,
            json
        );
        Ok(())
    });
    outcome.unwrap();
}
