//! Generates a file of `tests/generated`, which compiles only while every public item of a
//! release keeps its path and signature.
//!
//! The arguments are the release's rustdoc JSON files, one for each crate:
//!
//! ```text
//! RUSTC_BOOTSTRAP=1 \
//!     RUSTDOCFLAGS='-Zunstable-options --output-format json --document-hidden-items' \
//!     cargo doc --no-deps --lib --workspace --exclude integration
//! cargo run -p broker --example record_api -- target/doc/*.json
//! ```

use std::collections::BTreeMap;
use std::error::Error;

use serde_json::Value;

/// rustdoc names a foreign item by its definition, which may be in a private module.
const PUBLIC_MODULES: &[(&str, &str)] = &[
    ("std::collections::", "std::collections"),
    ("std::io::", "std::io"),
    ("std::iter::", "std::iter"),
    ("std::ops::", "std::ops"),
    ("std::net::", "std::net"),
    ("std::future::", "std::future"),
    ("std::ffi::", "std::ffi"),
    ("std::num::", "std::num"),
    ("std::str::", "std::str"),
    ("std::thread::", "std::thread"),
    ("std::os::fd::", "std::os::fd"),
    ("std::os::unix::net::", "std::os::unix::net"),
    ("std::sync::poison::", "std::sync"),
    ("std::sync::once_lock::", "std::sync"),
    ("bytes::", "bytes"),
    ("clap_builder::", "clap"),
    ("http::header::", "hyper::header"),
    ("imbl::", "imbl"),
    ("regex::", "regex"),
    ("serde_core::ser::", "serde::ser"),
    ("serde_core::de::", "serde::de"),
    ("rustls::", "rustls"),
    ("rustls_pki_types::", "rustls::pki_types"),
    ("prometheus::", "prometheus"),
    ("foldhash::convenience::", "foldhash"),
    ("kafka_protocol::protocol::str_bytes::", "kafka_protocol::protocol"),
    ("tokio::io::", "tokio::io"),
    ("tokio::net::", "tokio::net"),
    ("tokio::runtime::task::", "tokio::task"),
    ("tokio::runtime::", "tokio::runtime"),
    ("tokio::sync::mpsc::", "tokio::sync::mpsc"),
    ("tokio::sync::notify::Notified", "tokio::sync::futures"),
    ("tokio::sync::notify::", "tokio::sync"),
    ("tokio::task::", "tokio::task"),
    ("tokio::sync::mutex::", "tokio::sync"),
    ("tokio::sync::semaphore::", "tokio::sync"),
    ("tokio::time::", "tokio::time"),
];
/// The composition root gains private fields. Its constructor keeps its signature.
const EXTENSIBLE: &str = "broker::core::shared::Shared<>";
const CHECKED_TRAITS: [&str; 11] =
    ["Clone", "Copy", "Debug", "Default", "Display", "Eq", "Error", "Hash", "Ord", "Send", "Sync"];

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The name and content of an externally tagged enum.
fn variant(value: &Value) -> (&str, &Value) {
    let entry = value.as_object().and_then(|object| object.iter().next());
    entry.map_or_else(|| (text(value), &Value::Null), |(name, content)| (name, content))
}

fn join(values: &Value, separator: &str, render: impl FnMut(&Value) -> String) -> String {
    list(values).iter().map(render).collect::<Vec<_>>().join(separator)
}

fn item<'a>(krate: &'a Value, id: &Value) -> &'a Value {
    &krate["index"][id.to_string()]
}

fn is_non_exhaustive(item: &Value) -> bool {
    list(&item["attrs"]).iter().any(|attribute| attribute == "non_exhaustive")
}

fn definition(krate: &Value, id: &Value) -> String {
    join(&krate["paths"][id.to_string()]["path"], "::", |part| text(part).to_owned())
}

/// Collects every public path below a module, with the id of its item.
fn walk<'a>(krate: &'a Value, module: &Value, path: &str, found: &mut Vec<(String, &'a Value)>) {
    for id in list(&item(krate, module)["inner"]["module"]["items"]) {
        let (kind, import) = variant(&item(krate, id)["inner"]);
        let named = if kind == "use" { import } else { item(krate, id) };
        if named["is_glob"] == true {
            walk(krate, &named["id"], path, found);
        } else if named["name"].is_string() {
            let path = format!("{path}::{}", text(&named["name"]));
            walk(krate, &named["id"], &path, found);
            found.push((path, &named["id"]));
        }
    }
}

/// Renders rustdoc's types as source.
#[derive(Clone, Copy)]
struct Source<'a> {
    krate: &'a Value,
    /// A public path for each definition.
    public: &'a BTreeMap<String, String>,
    /// Replaces `Self`.
    this: &'a str,
    /// Replaces elided lifetimes.
    elided: &'a str,
}

impl Source<'_> {
    fn lifetime(self, name: &Value) -> String {
        name.as_str().filter(|name| *name != "'_").unwrap_or(self.elided).to_owned()
    }

    fn path(self, path: &Value) -> String {
        let mut name = definition(self.krate, &path["id"]);
        if let Some(("core" | "alloc", rest)) = name.split_once("::") {
            name = format!("std::{rest}");
        }
        if let Some((_, module)) = PUBLIC_MODULES.iter().find(|it| name.starts_with(it.0)) {
            name = format!("{module}::{}", name.rsplit("::").next().unwrap_or_default());
        }
        let arguments = match variant(&path["args"]) {
            ("angle_bracketed", it) => {
                let arguments = join(&it["args"], "", |argument| match variant(argument) {
                    ("lifetime", name) => self.lifetime(name) + ",",
                    ("const", value) => format!("{},", text(&value["expr"])),
                    (_, ty) => self.ty(ty) + ",",
                });
                let bindings = join(&it["constraints"], ",", |it| {
                    format!("{}={}", text(&it["name"]), self.ty(&it["binding"]["equality"]["type"]))
                });
                format!("<{arguments}{bindings}>")
            }
            ("parenthesized", it) => self.callable(it, |input| input),
            _ => String::new(),
        };
        match self.public.get(&name) {
            Some(public) => format!("{public}{arguments}"),
            // Other crates cannot name this type.
            None if name.is_empty() => "_".to_owned(),
            None if self.krate["paths"][path["id"].to_string()]["crate_id"] == 0 => "_".to_owned(),
            None => format!("{name}{arguments}"),
        }
    }

    fn callable(self, signature: &Value, type_of: fn(&Value) -> &Value) -> String {
        let inner = Self { elided: "'_", ..self };
        let inputs = join(&signature["inputs"], ", ", |input| inner.ty(type_of(input)));
        format!("({inputs}) -> {}", inner.ty(&signature["output"]))
    }

    fn bounds(self, bounds: &Value) -> String {
        join(bounds, " + ", |bound| match variant(bound) {
            ("outlives", name) => self.lifetime(name),
            ("trait_bound", it) if it["modifier"] == "maybe" => "?Sized".to_owned(),
            ("trait_bound", it) => self.path(&it["trait"]),
            _ => "Sized".to_owned(),
        })
    }

    fn ty(self, ty: &Value) -> String {
        match variant(ty) {
            ("", _) => "()".to_owned(),
            ("resolved_path", path) => self.path(path),
            ("generic", name) if name == "Self" => self.this.to_owned(),
            ("generic" | "primitive", name) => text(name).to_owned(),
            ("tuple", parts) => format!("({})", join(parts, "", |part| self.ty(part) + ",")),
            ("slice", element) => format!("[{}]", self.ty(element)),
            ("array", it) => format!("[{}; {}]", self.ty(&it["type"]), text(&it["len"])),
            ("impl_trait", bounds) => format!("(impl {})", self.bounds(bounds)),
            ("function_pointer", it) => format!("fn{}", self.callable(&it["sig"], |it| &it[1])),
            ("dyn_trait", it) => {
                let traits = join(&it["traits"], " + ", |it| self.path(&it["trait"]));
                let lifetime = it["lifetime"].as_str().map(|name| format!(" + {name}"));
                format!("(dyn {traits}{})", lifetime.unwrap_or_default())
            }
            ("borrowed_ref", it) => {
                let mutable = if it["is_mutable"] == true { "mut " } else { "" };
                format!("&{} {mutable}{}", self.lifetime(&it["lifetime"]), self.ty(&it["type"]))
            }
            ("qualified_path", it) => {
                let (ty, name) = (self.ty(&it["self_type"]), text(&it["name"]));
                format!("<{ty} as {}>::{name}", self.path(&it["trait"]))
            }
            (other, _) => format!("compile_error!(\"unsupported kind of type: {other}\")"),
        }
    }

    /// The declared generic parameters, as name and declaration.
    fn parameters(self, generics: &Value) -> Vec<(String, String)> {
        let declared = list(&generics["params"]).iter().filter_map(|parameter| {
            let name = text(&parameter["name"]);
            let declaration = match variant(&parameter["kind"]) {
                (_, it) if it["is_synthetic"] == true => return None,
                ("const", it) => format!("const {name}: {}", self.ty(&it["type"])),
                (_, it) => format!("{name}: {}", self.bounds(&it["bounds"])),
            };
            Some((name.to_owned(), declaration))
        });
        declared.collect()
    }

    /// Prints a function that the compiler checks and nothing calls.
    fn check(self, keyword: &str, generics: &[&Value], signature: &str, body: &str) {
        let parameters = generics.iter().flat_map(|generics| self.parameters(generics));
        let mut parameters: Vec<_> = parameters.map(|(_, declaration)| declaration).collect();
        parameters.sort_by_key(|declaration| !declaration.starts_with('\''));
        let predicates = generics.iter().flat_map(|generics| list(&generics["where_predicates"]));
        let predicates: Vec<_> = predicates
            .map(|predicate| match variant(predicate) {
                ("lifetime_predicate", it) => {
                    let outlived = join(&it["outlives"], " + ", |name| text(name).to_owned());
                    format!("{}: {outlived}", text(&it["lifetime"]))
                }
                (_, it) => format!("{}: {}", self.ty(&it["type"]), self.bounds(&it["bounds"])),
            })
            .collect();
        let (parameters, predicates) = (parameters.join(", "), predicates.join(", "));
        let line =
            format!("{keyword} f<'this,{parameters}>{signature} where {predicates} {{ {body} }}");
        let noise = [(" where  ", " "), (",>", ">"), ("<>", ""), ("&'_ ", "&")];
        let line = noise.iter().fold(line, |line, (from, to)| line.replace(from, to));
        println!("const _: () = {{ {line} }};");
    }

    /// Checks a function by forwarding to it, or the type of a constant.
    fn member(self, path: &str, member: &Value, outer: &Value) {
        match variant(&member["inner"]) {
            ("function", function) => {
                let (mut inputs, mut names, mut output) = (Vec::new(), Vec::new(), self);
                for (index, input) in list(&function["sig"]["inputs"]).iter().enumerate() {
                    let mut source = self;
                    if input[0] == "self" && variant(&input[1]).0 == "borrowed_ref" {
                        source.elided = "'this";
                        output = source;
                    }
                    inputs.push(format!("a{index}: {}", source.ty(&input[1])));
                    names.push(format!("a{index}"));
                }
                let types = self.parameters(&function["generics"]).into_iter().map(|it| it.0);
                let types: Vec<_> = types.filter(|name| !name.starts_with('\'')).collect();
                let is_async = function["header"]["is_async"] == true;
                let (keyword, wait) = if is_async { ("async fn", ".await") } else { ("fn", "") };
                let call = format!("{path}::<{}>({}){wait}", types.join(", "), names.join(", "));
                let output = output.ty(&function["sig"]["output"]);
                let signature = format!("({}) -> {output}", inputs.join(", "));
                let generics = [outer, &function["generics"]];
                let mut words =
                    signature.split(|c: char| !c.is_alphanumeric() && !"_'".contains(c));
                if words.any(|word| word == "_") {
                    // Other crates cannot write this signature.
                    return println!("// {path} has a private type in its signature.");
                }
                self.check(keyword, &generics, &signature, &call.replace("::<>", ""));
            }
            ("constant" | "assoc_const" | "static", it) => {
                let body = format!("let _: &{} = &{path};", self.ty(&it["type"]));
                self.check("fn", &[outer], "()", &body);
            }
            _ => {}
        }
    }

    /// A match arm that checks the fields of a struct or an enum variant.
    fn arm(self, path: &str, kind: &Value, may_grow: bool) -> String {
        let (name, shape) = variant(kind);
        let ids = list(if name == "tuple" { shape } else { &shape["fields"] });
        let (mut pattern, mut body) = (String::new(), String::new());
        let mut has_private_type = false;
        for (index, id) in ids.iter().filter(|id| !id.is_null()).enumerate() {
            let field = item(self.krate, id);
            let ty = self.ty(&field["inner"]["struct_field"]);
            if ty == "_" {
                has_private_type = true;
                continue;
            }
            pattern += &format!("{}: a{index}, ", text(&field["name"]));
            body += &format!("let _: &{ty} = a{index}; ");
        }
        let has_private = may_grow
            || has_private_type
            || shape["has_stripped_fields"] == true
            || ids.contains(&Value::Null)
            || self.this == EXTENSIBLE;
        format!("{path} {{ {pattern}{} }} => {{ {body}}} ", if has_private { ".." } else { "" })
    }

    fn data_type(self, path: &str, data: &Value, may_grow: bool) {
        let names: Vec<_> = self.parameters(&data["generics"]).into_iter().map(|it| it.0).collect();
        let this = &format!("{path}<{}>", names.join(", "));
        let source = Source { this, ..self };
        let arms = if data["variants"].is_null() {
            source.arm("It", &data["kind"], may_grow)
        } else {
            join(&data["variants"], "", |id| {
                let it = item(self.krate, id);
                let (path, kind) =
                    (format!("It::{}", text(&it["name"])), &it["inner"]["variant"]["kind"]);
                source.arm(&path, kind, is_non_exhaustive(it))
            }) + if may_grow { "_ => {} " } else { "" }
        };
        let mut traits = vec!["Sized".to_owned()];
        for block in list(&data["impls"]).iter().map(|id| &item(self.krate, id)["inner"]["impl"]) {
            if block["trait"].is_null() {
                let this = &self.ty(&block["for"]);
                Source { this, ..self }.members(&block["items"], &block["generics"]);
            } else if CHECKED_TRAITS.contains(&text(&block["trait"]["path"]))
                && block["is_negative"] == false
                && (block["is_synthetic"] == true
                    || list(&block["generics"]["where_predicates"]).is_empty())
                && names.is_empty()
            {
                traits.push(self.path(&block["trait"]));
            }
        }
        let signature = format!("(it: &{this})");
        let traits = format!("fn is(_: &(impl {})) {{}} is(it);", traits.join(" + "));
        let body = format!("use {path} as It; {traits} match it {{ {arms}}}");
        source.check("fn", &[&data["generics"]], &signature, &body);
    }

    fn members(self, ids: &Value, generics: &Value) {
        for member in list(ids).iter().map(|id| item(self.krate, id)) {
            self.member(&format!("<{}>::{}", self.this, text(&member["name"])), member, generics);
        }
    }

    fn item(self, path: &str, id: &Value) {
        let item = item(self.krate, id);
        match variant(&item["inner"]) {
            ("struct" | "enum", data) => self.data_type(path, data, is_non_exhaustive(item)),
            ("trait", it) => {
                let bound = serde_json::json!({ "trait_bound": { "trait": { "id": id } } });
                let this = serde_json::json!({ "name": "This", "kind": { "type": { "bounds": [bound] } } });
                let generics = serde_json::json!({ "params": [this] });
                Source { this: "This", ..self }.members(&it["items"], &generics);
            }
            _ => self.member(path, item, &Value::Null),
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut crates: Vec<Value> = Vec::new();
    for file in std::env::args_os().skip(1) {
        crates.push(serde_json::from_slice(&std::fs::read(file)?)?);
    }
    println!("//! Generated by `examples/record_api.rs`. Do not edit.");
    let (mut items, mut public) = (Vec::new(), BTreeMap::new());
    for krate in &crates {
        let mut found = Vec::new();
        walk(krate, &krate["root"], &definition(krate, &krate["root"]), &mut found);
        found.sort_by_key(|(path, _)| (path.len(), path.clone()));
        let mut seen = Vec::new();
        for (path, id) in found {
            let kind = variant(&item(krate, id)["inner"]).0;
            let is_checked = !seen.contains(&id)
                && ["struct", "enum", "trait", "function", "constant"].contains(&kind);
            seen.push(id);
            public.entry(definition(krate, id)).or_insert_with(|| path.clone());
            items.push((path, krate, is_checked.then_some(id)));
        }
    }
    items.sort_by(|a, b| a.0.cmp(&b.0));
    for (path, krate, id) in items {
        match id {
            Some(id) => Source { krate, public: &public, this: "", elided: "'_" }.item(&path, id),
            None => println!("use {path} as _;"),
        }
    }
    Ok(())
}
