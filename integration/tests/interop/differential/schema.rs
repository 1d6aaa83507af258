//! Kafka's message schemas, read from its client jar so that the test shares no codec with Kelda.

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use integration::harness::{kafka_script, run};
use serde_json::{Value, json};

pub(crate) type Versions = RangeInclusive<i16>;

/// All APIs, by name.
pub(crate) type Apis = BTreeMap<String, Api>;

pub(crate) struct Api {
    pub(crate) key: i16,
    pub(crate) versions: Versions,
    pub(crate) flexible: Versions,
    pub(crate) request: Vec<Field>,
    pub(crate) response: Vec<Field>,
}

pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) kind: Type,
    pub(crate) versions: Versions,
    pub(crate) nullable: Versions,
    pub(crate) tag: Option<u64>,
    pub(crate) default: Value,
}

pub(crate) enum Type {
    Bool,
    /// A signed integer of this many bytes.
    Int(usize),
    Uint16,
    Float,
    Uuid,
    String,
    Bytes,
    Records,
    Array(Box<Type>),
    Struct(Vec<Field>),
}

pub(crate) const ZERO_UUID: &str = "AAAAAAAAAAAAAAAAAAAAAA";

pub(crate) fn load() -> Result<Apis> {
    let limit = Duration::from_secs(900);
    let libs = run(kafka_script().arg("fetch"), limit)?;
    let jar = fs::read_dir(libs.trim())?
        .flatten()
        .find(|entry| entry.file_name().to_string_lossy().starts_with("kafka-clients-"))
        .context("kafka-clients is missing")?;
    let folder = tempfile::tempdir()?;
    let mut extract = Command::new("jar");
    run(extract.current_dir(&folder).arg("xf").arg(jar.path()).arg("common/message"), limit)?;
    let mut apis = Apis::new();
    for entry in fs::read_dir(folder.path().join("common/message"))?.flatten() {
        let file = entry.file_name().to_string_lossy().into_owned();
        let Some(name) = file.strip_suffix("Request.json") else { continue };
        let request = read(&entry.path())?;
        let response = read(&entry.path().with_file_name(format!("{name}Response.json")))?;
        let valid = versions(&request["validVersions"])?;
        let unstable = i16::from(request["latestVersionUnstable"] == true);
        let api = Api {
            key: request["apiKey"].as_i64().context("apiKey")?.try_into()?,
            versions: *valid.start()..=valid.end() - unstable,
            flexible: versions(&request["flexibleVersions"])?,
            request: fields(&request, &request)?,
            response: fields(&response, &response)?,
        };
        apis.insert(name.to_owned(), api);
    }
    Ok(apis)
}

fn read(path: &Path) -> Result<Value> {
    let text = fs::read_to_string(path)?;
    let json: String = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    serde_json::from_str(&json).with_context(|| path.display().to_string())
}

fn versions(value: &Value) -> Result<Versions> {
    let text = value.as_str().filter(|text| *text != "none").unwrap_or("1-0");
    if let Some(min) = text.strip_suffix('+') {
        return Ok(min.parse()?..=i16::MAX);
    }
    let (min, max) = text.split_once('-').unwrap_or((text, text));
    Ok(min.parse()?..=max.parse()?)
}

fn fields(parent: &Value, message: &Value) -> Result<Vec<Field>> {
    let field = |spec: &Value| {
        let kind = kind(spec["type"].as_str().context("type")?, spec, message)?;
        Ok(Field {
            name: spec["name"].as_str().context("name")?.to_owned(),
            versions: versions(spec.get("versions").unwrap_or_else(|| &spec["taggedVersions"]))?,
            nullable: versions(&spec["nullableVersions"])?,
            tag: spec["tag"].as_u64(),
            default: default(&kind, &spec["default"])?,
            kind,
        })
    };
    super::items(&parent["fields"]).iter().map(field).collect()
}

fn kind(name: &str, spec: &Value, message: &Value) -> Result<Type> {
    if let Some(element) = name.strip_prefix("[]") {
        return Ok(Type::Array(Box::new(kind(element, spec, message)?)));
    }
    Ok(match name {
        "bool" => Type::Bool,
        "int8" => Type::Int(1),
        "int16" => Type::Int(2),
        "int32" => Type::Int(4),
        "int64" => Type::Int(8),
        "uint16" => Type::Uint16,
        "float64" => Type::Float,
        "uuid" => Type::Uuid,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "records" => Type::Records,
        _ => {
            let mut common = super::items(&message["commonStructs"]).iter();
            Type::Struct(fields(common.find(|it| it["name"] == name).unwrap_or(spec), message)?)
        }
    })
}

fn default(kind: &Type, declared: &Value) -> Result<Value> {
    Ok(match (kind, declared) {
        (_, Value::String(text)) if !text.is_empty() => match text.strip_prefix("0x") {
            Some(hex) => i64::from_str_radix(hex, 16)?.into(),
            None => serde_json::from_str(text)?,
        },
        (_, Value::Bool(_) | Value::Number(_)) => declared.clone(),
        (Type::Bool, _) => json!(false),
        (Type::Int(_) | Type::Uint16 | Type::Float, _) => json!(0),
        (Type::Uuid, _) => json!(ZERO_UUID),
        (Type::String | Type::Bytes, _) => json!(""),
        (Type::Records | Type::Array(_), _) => json!([]),
        (Type::Struct(fields), _) => {
            fields.iter().map(|field| (field.name.clone(), field.default.clone())).collect()
        }
    })
}
