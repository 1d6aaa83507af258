//! Compares Avro compatibility, printing and data with Apache Avro's Java library
//! (`integration/apps/avro`).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use base64::prelude::{BASE64_STANDARD, Engine};
use fastrand::Rng;
use integration::harness::Program;
use kelda_serdes::{Format, Schema};
use serde_json::{Value, json};

const PAIRS: u64 = 10_000;

#[test]
fn generated_pairs_agree_with_java() {
    let mut cases = BTreeSet::new();
    for seed in 0.. {
        let mut model = Model::new(seed);
        let old = model.text();
        for _ in 0..model.rng.usize(1..6) {
            model.mutate();
        }
        let mut pair = [model.text(), old];
        model.rng.shuffle(&mut pair);
        if pair[0] != pair[1] {
            cases.insert(pair.join("\t"));
        }
        if cases.len() as u64 == PAIRS {
            break;
        }
    }
    let cases = Vec::from_iter(cases);
    let mut without_json = 0;
    let mut outcomes = BTreeMap::<String, u64>::new();
    for (case, [verdict, printed, binary, blocks, json]) in cases.iter().zip(java("pairs", &cases))
    {
        let (reader, writer) = case.split_once('\t').unwrap();
        let (reader, writer) = (parse(reader), parse(writer));
        let found = reader.incompatibilities(&writer);
        assert_eq!(found.is_empty(), verdict == "COMPATIBLE", "{case}\n{found:#?}");
        let outcome = found.first().unwrap_or(&verdict).split(' ').next().unwrap();
        *outcomes.entry(outcome.to_owned()).or_default() += 1;

        assert_eq!(writer.validate(), Ok(()), "{case}");
        assert_eq!(writer.canonical(), printed, "{case}");

        let [binary, blocks] = [binary, blocks].map(|text| payload(&printed, &text));
        let decoded = writer.decode(&binary).expect(case);
        assert_eq!(writer.decode(&blocks).as_ref(), Ok(&decoded), "{case}");
        without_json += u64::from(json.is_empty());
        for json in [json, decoded].into_iter().filter(|json| !json.is_empty()) {
            assert_eq!(writer.encode(&json, None).as_ref(), Ok(&binary), "{printed}\n{json}");
        }
    }
    println!("{outcomes:#?}\nJava wrote no JSON for {without_json} values");
    assert!(without_json < PAIRS / 100);
    assert!((PAIRS / 3..PAIRS * 2 / 3).contains(&outcomes["COMPATIBLE"]));
    assert!(
        outcomes.len() == 7 && outcomes.values().all(|&count| count >= 100),
        "each of Java's six rules occurs"
    );
}

#[test]
fn logical_types_agree_with_java() {
    let mut schemas = vec![
        json!({"type": "int", "logicalType": "date"}),
        json!({"type": "int", "logicalType": "time-millis"}),
        json!({"type": "long", "logicalType": "time-micros"}),
        json!({"type": "bytes", "logicalType": "decimal", "precision": 5}),
        json!({"type": "bytes", "logicalType": "decimal", "precision": 76, "scale": 38}),
        json!({"type": "fixed", "name": "F", "size": 16, "logicalType": "uuid"}),
        json!({"type": "fixed", "name": "F", "size": 9, "logicalType": "decimal", "precision": 20}),
    ];
    for name in ["timestamp", "local-timestamp"] {
        for unit in ["millis", "micros", "nanos"] {
            schemas.push(json!({"type": "long", "logicalType": format!("{name}-{unit}")}));
        }
    }
    let cases: Vec<String> =
        schemas.iter().flat_map(|schema| vec![schema.to_string(); 200]).collect();
    for (case, [text, binary]) in cases.iter().zip(java("logical", &cases)) {
        let (json, binary) = (json!(text).to_string(), payload(case, &binary));
        assert_eq!(parse(case).decode(&binary).as_ref(), Ok(&json), "{case}");
        assert_eq!(parse(case).encode(&json, None), Ok(binary), "{case}");
    }
}

/// The registry's serializers omit the length of a value that is nothing but bytes.
fn payload(schema: &str, base64: &str) -> Vec<u8> {
    let (schema, bytes) =
        (schema.parse::<Value>().expect("JSON"), BASE64_STANDARD.decode(base64).expect("base64"));
    let is_bytes = schema == "bytes" || schema["type"] == "bytes";
    let length_end = bytes.iter().position(|byte| *byte < 0x80).filter(|_| is_bytes);
    bytes[length_end.map_or(0, |last| last + 1)..].to_vec()
}

fn parse(text: &str) -> Schema {
    Schema::parse(Format::Avro, text, &[]).expect(text)
}

/// Returns the columns of Java's result for each case.
fn java<const N: usize>(mode: &str, cases: &[String]) -> Vec<[String; N]> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let [input, output, log] = ["input", "output", "log"].map(|name| directory.path().join(name));
    fs::write(&input, cases.join("\n")).expect("the input is writable");
    let arguments = [mode.to_owned(), input.display().to_string(), output.display().to_string()];
    Program::start("avro", "Reference", &arguments, log).finish();
    let results = fs::read_to_string(output).expect("Java wrote its results");
    assert_eq!(results.lines().count(), cases.len());
    let columns = |line: &str| Vec::from_iter(line.split('\t').map(str::to_owned));
    results.lines().map(|line| columns(line).try_into().expect(line)).collect()
}

/// The number of named types in a model. The root need not use all of them.
const DEFINITIONS: usize = 5;
const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// A random schema that stays valid under mutation.
struct Model {
    rng: Rng,
    root: Type,
    definitions: Vec<Definition>,
    has_namespaces: bool,
    /// Makes new names unique.
    serial: usize,
}

#[derive(Clone)]
enum Type {
    Primitive(&'static str),
    Array(Box<Type>),
    Map(Box<Type>),
    Union(Vec<Type>),
    Named(usize),
}

#[derive(Clone)]
struct Definition {
    namespace: String,
    name: String,
    aliases: Vec<String>,
    body: Body,
}

#[derive(Clone)]
enum Body {
    Record(Vec<Field>),
    Enum { symbols: Vec<String>, has_default: bool },
    Fixed(usize),
}

#[derive(Clone)]
struct Field {
    name: String,
    aliases: Vec<String>,
    kind: Type,
    has_default: bool,
}

impl Definition {
    fn full_name(&self) -> String {
        format!("{}.{}", self.namespace, self.name).trim_start_matches('.').to_owned()
    }
}

/// A union without nested unions or repeated branches.
fn union(types: impl IntoIterator<Item = Type>) -> Type {
    let flatten = |kind| if let Type::Union(branches) = kind { branches } else { vec![kind] };
    let mut seen = BTreeSet::new();
    let branches = types.into_iter().flat_map(flatten).filter(|kind| {
        seen.insert(match kind {
            Type::Primitive(name) => (*name, 0),
            Type::Named(index) => ("named", *index),
            Type::Array(_) => ("array", 0),
            Type::Map(_) | Type::Union(_) => ("map", 0),
        })
    });
    Type::Union(branches.collect())
}

/// `json!` would copy the content at every level.
fn container(keyword: &str, attribute: &str, content: Value) -> Value {
    Value::from_iter([("type", json!(keyword)), (attribute, content)])
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let has_namespaces = rng.u8(..4) > 0;
        let mut model =
            Self { rng, root: Type::Named(0), definitions: Vec::new(), has_namespaces, serial: 0 };
        if model.one_in(4) {
            model.root = union([Type::Named(0), model.kind(0, 0), Type::Named(1)]);
        }
        for owner in 0..DEFINITIONS {
            let body = model.body(owner);
            let (namespace, name) = match (has_namespaces, model.rng.u8(..4), &body) {
                (false, ..) | (_, 0, Body::Enum { .. } | Body::Fixed(_)) => {
                    (String::new(), model.fresh("T"))
                }
                // Several branches of a union can then match one writer's type.
                (_, 1, _) => (model.fresh("n"), "Shared".to_owned()),
                _ => ("a.b".to_owned(), model.fresh("T")),
            };
            model.definitions.push(Definition { namespace, name, aliases: Vec::new(), body });
        }
        model
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.rng.u8(..count) == 0
    }

    fn fresh(&mut self, prefix: &str) -> String {
        self.serial += 1;
        format!("{prefix}{}", self.serial)
    }

    fn body(&mut self, owner: usize) -> Body {
        match self.rng.u8(..6) {
            0 if owner > 0 => Body::Fixed(self.rng.usize(..3)),
            1 | 2 if owner > 0 => Body::Enum {
                symbols: vec!["S0".to_owned(), self.fresh("S")],
                has_default: self.one_in(3),
            },
            _ => Body::Record(
                (0..self.rng.usize(1..5)).map(|at| self.field(format!("f{at}"), owner)).collect(),
            ),
        }
    }

    fn field(&mut self, name: String, owner: usize) -> Field {
        Field { name, aliases: Vec::new(), kind: self.kind(owner, 0), has_default: self.rng.bool() }
    }

    /// A type for a field of `owner`. A recursive reference is optional, so that finite values
    /// exist.
    fn kind(&mut self, owner: usize, depth: usize) -> Type {
        match self.rng.u8(..if depth < 2 { 10 } else { 6 }) {
            0..3 => Type::Primitive(PRIMITIVES[self.rng.usize(..PRIMITIVES.len())]),
            3..6 => match self.rng.usize(..DEFINITIONS) {
                index if index > owner => Type::Named(index),
                index if self.rng.bool() => Type::Array(Box::new(Type::Named(index))),
                index => union([Type::Primitive("null"), Type::Named(index)]),
            },
            6 => Type::Array(Box::new(self.kind(owner, depth + 1))),
            7 => Type::Map(Box::new(self.kind(owner, depth + 1))),
            _ => union((0..self.rng.usize(1..5)).map(|_| self.kind(owner, depth + 1))),
        }
    }

    fn mutate(&mut self) {
        let owner = self.rng.usize(..DEFINITIONS);
        let mut definition = self.definitions[owner].clone();
        match (self.rng.u8(..16), &mut definition.body) {
            (0 | 1, _) => {
                match self.rng.u8(..4) {
                    0 => {}
                    1 => definition.aliases.push(definition.name.clone()),
                    _ => definition.aliases.push(definition.full_name()),
                }
                definition.name = self.fresh("T");
            }
            (2, _) if self.has_namespaces => definition.namespace = self.fresh("n"),
            (3, body @ Body::Record(_)) => *body = self.body(owner),
            (_, Body::Fixed(size)) => *size = self.rng.usize(..3),
            (..6, Body::Enum { has_default, .. }) => *has_default ^= true,
            (..8, Body::Enum { symbols, .. }) => symbols.reverse(),
            (_, Body::Enum { symbols, .. }) => symbols.push(self.fresh("S")),
            (..5, Body::Record(fields)) => self.rng.shuffle(fields),
            (..8, Body::Record(fields)) => {
                let name = self.fresh("added");
                fields.push(self.field(name, owner));
            }
            (choice, Body::Record(fields)) => {
                let at = self.rng.usize(..fields.len());
                let field = &mut fields[at];
                if choice < 10 {
                    let old = std::mem::replace(&mut field.name, self.fresh("renamed"));
                    field.aliases.extend((!self.one_in(4)).then_some(old));
                } else {
                    field.kind = self.changed(field.kind.clone(), owner);
                }
            }
        }
        self.definitions[owner] = definition;
    }

    fn changed(&mut self, kind: Type, owner: usize) -> Type {
        match (self.rng.u8(..6), kind) {
            (0, _) => self.kind(owner, 0),
            (2.., Type::Array(items)) => Type::Array(Box::new(self.changed(*items, owner))),
            (2.., Type::Map(values)) => Type::Map(Box::new(self.changed(*values, owner))),
            (2.., Type::Primitive("bytes")) => Type::Primitive("string"),
            (2.., Type::Primitive(_)) => Type::Primitive(PRIMITIVES[self.rng.usize(2..7)]),
            (3.., Type::Union(mut branches)) => {
                self.rng.shuffle(&mut branches);
                if !matches!(branches[0], Type::Primitive("null")) {
                    branches[0] = self.changed(branches[0].clone(), owner);
                }
                union(branches)
            }
            (_, kind) => union([self.kind(owner, 1), kind]),
        }
    }

    fn text(&self) -> String {
        self.render(&self.root, "", &mut BTreeSet::new()).to_string()
    }

    /// Defines each named type at its first use. The spelling varies with the type's index.
    fn render(&self, kind: &Type, enclosing: &str, defined: &mut BTreeSet<usize>) -> Value {
        let index = match kind {
            Type::Primitive(name) => {
                return match (*name, defined.len()) {
                    ("long", 2) => json!({"type": name, "logicalType": "timestamp-millis"}),
                    ("null" | "int", 3) => json!({"type": name, "doc": "dropped"}),
                    ("double", 4) => json!({"type": name, "default": [1e-4, 0.5, 1.25e7, -3]}),
                    _ => json!(name),
                };
            }
            Type::Array(items) => {
                return container("array", "items", self.render(items, enclosing, defined));
            }
            Type::Map(values) => {
                return container("map", "values", self.render(values, enclosing, defined));
            }
            Type::Union(branches) => {
                return branches.iter().map(|kind| self.render(kind, enclosing, defined)).collect();
            }
            Type::Named(index) => *index,
        };
        let definition @ Definition { namespace, name, aliases, body } = &self.definitions[index];
        let is_relative = namespace == enclosing && index % 2 == 0;
        let spelled = if is_relative { name.clone() } else { definition.full_name() };
        if !defined.insert(index) {
            return json!(spelled);
        }
        let mut object = match body {
            Body::Fixed(size) => json!({"type": "fixed", "size": size}),
            Body::Enum { symbols, has_default: false } => {
                json!({"type": "enum", "symbols": symbols})
            }
            Body::Enum { symbols, .. } => {
                json!({"type": "enum", "symbols": symbols, "default": "S0"})
            }
            Body::Record(fields) => {
                let fields =
                    fields.iter().map(|field| self.render_field(field, namespace, defined));
                container("record", "fields", fields.collect())
            }
        };
        (object["name"], object["aliases"]) = (json!(spelled), json!(aliases));
        if namespace.is_empty() || index == 1 {
            (object["name"], object["namespace"]) = (json!(name), json!(namespace));
            (object["doc"], object["connect.version"]) = (json!("\"é\"\n"), json!(1));
        }
        object
    }

    fn render_field(&self, field: &Field, namespace: &str, defined: &mut BTreeSet<usize>) -> Value {
        let mut object = json!({"name": field.name, "aliases": field.aliases});
        object["type"] = self.render(&field.kind, namespace, defined);
        if let Some(default) = self.default(&field.kind).filter(|_| field.has_default) {
            object["default"] = default;
        }
        if field.name.ends_with('3') {
            object["order"] = json!(["ascending", "descending", "IGNORE"][defined.len() % 3]);
            (object["doc"], object["a"]) = (json!(""), json!({"b": null}));
        }
        object
    }

    fn default(&self, kind: &Type) -> Option<Value> {
        Some(match kind {
            Type::Primitive("null") => Value::Null,
            Type::Primitive("boolean") => json!(true),
            Type::Primitive("bytes" | "string") => json!("ÿ"),
            Type::Primitive(_) => json!(1),
            Type::Array(_) => json!([]),
            Type::Map(_) => json!({}),
            Type::Union(branches) => self.default(&branches[0])?,
            Type::Named(index) => match self.definitions[*index].body {
                Body::Record(_) => return None,
                Body::Enum { .. } => json!("S0"),
                Body::Fixed(size) => json!("x".repeat(size)),
            },
        })
    }
}
