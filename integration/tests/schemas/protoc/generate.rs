//! Generates `.proto` files that protoc accepts, with custom options in many spellings.

use fastrand::Rng;

/// The file that declares options for others. It is proto3, so its empty values are implicit.
pub(super) const RULES: &str = r#"syntax = "proto3"; package rules;
import "google/protobuf/descriptor.proto";
message Rule { string text = 1; sint32 least = 2; map<string, string> labels = 3; repeated double steps = 4; }
extend google.protobuf.FieldOptions { Rule field_rule = 51000; }
extend google.protobuf.MessageOptions { Rule message_rule = 51000; }"#;

/// The part of Confluent's options that the files use.
pub(super) const META: &str = r#"syntax = "proto3"; package confluent;
import "google/protobuf/descriptor.proto";
message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
extend google.protobuf.FieldOptions { Meta field_meta = 1088; }"#;

/// Declares `Note` and, for each of the holders, the options `note`, `count`, `rate` and `words`.
pub(super) const NOTES: &str = r#"syntax = "proto2"; package lab.notes;
import "google/protobuf/any.proto"; import "google/protobuf/descriptor.proto";
message Note {
  optional string text = 1; optional bytes raw = 2; optional int64 low = 3; optional uint64 high = 4;
  optional float ratio = 5; repeated double steps = 6; optional bool on = 7; optional Level level = 8;
  repeated Note parts = 9; map<string, sint32> scores = 10; optional google.protobuf.Any any = 11;
  optional group Extra = 12 { optional int32 n = 1; }
  extensions 100 to 199;
}
enum Level { LOW = 0; HIGH = 1; BELOW = -1; }
message Units { extend Note { optional string unit = 100; repeated int32 marks = 101; } }"#;

pub(super) const HOLDERS: [&str; 8] =
    ["File", "Message", "Field", "Oneof", "Enum", "EnumValue", "Service", "Method"];

const STRINGS: &[&str] = &[
    r#""""#,
    "''",
    r#""plain""#,
    r#""- 1 . [ a ] { b } ; < c >""#,
    r#"'say "x"'"#,
    r#""it\'s \"\\""#,
    r#""a\nb\t\r\a\0011""#,
    r#""Zürich €😀""#,
    r#""\303\251\xc3\xa9""#,
    r#""one" 'two'"#,
    r#""// /* # */""#,
    r#""\u00e9""#,
];
const BYTES: &[&str] = &[r#""""#, r#""\0\377\xfe""#, r#""é\200""#, r#""a'b""#];
const INTEGERS: &[&str] = &["0", "-0", "7", "-40", "0x1F", "-0x10", "017", "-2147483648"];
const REALS: &[&str] = &["0", "-0.0", "1", "-2.5", "0.1", "1e20", "-1.5e-7", "5.", "3.4e38"];
const NOT_FINITE: &[&str] = &["inf", "-inf", "nan"];

/// `NOTES` with its options.
pub(super) fn notes() -> String {
    let options = HOLDERS.map(|holder| {
        let name = holder.to_lowercase();
        format!(
            "extend google.protobuf.{holder}Options {{ optional Note {name}_note = 50001;
               optional sint64 {name}_count = 50002; optional double {name}_rate = 50003;
               repeated string {name}_words = 50004; repeated Note {name}_notes = 50005; }}\n"
        )
    });
    format!("{NOTES}\n{}", options.concat())
}

pub(super) struct Generator {
    rng: Rng,
    is_proto3: bool,
    /// The prefix that names the options of `notes` from the file's package.
    prefix: &'static str,
    /// The file may use forms that only protoc reads, and Java's parser does not.
    is_exotic: bool,
    /// The file may expand an `Any`, which needs the declarations.
    expands_any: bool,
}

impl Generator {
    pub(super) fn new(seed: u64, expands_any: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let (is_proto3, is_exotic) = (rng.bool(), rng.u8(..4) == 0);
        Self { rng, is_proto3, prefix: "", is_exotic, expands_any }
    }

    fn pick(&mut self, choices: &[&str]) -> String {
        choices[self.rng.usize(..choices.len())].to_owned()
    }

    fn exotic(&mut self) -> bool {
        self.is_exotic && self.rng.u8(..3) == 0
    }

    fn real(&mut self) -> String {
        let choices = if self.rng.u8(..3) == 0 { NOT_FINITE } else { REALS };
        self.pick(choices)
    }

    /// A message value with some of `members`, in any order.
    fn braces(&mut self, mut members: Vec<String>, is_outermost: bool) -> String {
        members.retain(|_| self.rng.u8(..3) == 0);
        self.rng.shuffle(&mut members);
        let members = members.join(&self.pick(&[" ", ", ", "; ", "\n"]));
        if !is_outermost && self.exotic() {
            format!("<{members}>")
        } else {
            format!("{{{members}}}")
        }
    }

    /// A repeated member, as a list or as one member for each item.
    fn repeated(&mut self, name: &str, mut item: impl FnMut(&mut Self) -> String) -> String {
        let items = Vec::from_iter((0..self.rng.u8(..4)).map(|_| item(self)));
        if items.is_empty() || self.rng.bool() {
            let has_messages = items.first().is_some_and(|it| it.starts_with(['{', '<']));
            let colon = if has_messages && self.exotic() { "" } else { ":" };
            return format!("{name}{colon} [{}]", items.join(", "));
        }
        Vec::from_iter(items.iter().map(|item| format!("{name}: {item}"))).join(" ")
    }

    fn map(&mut self, name: &str, values: &[&str]) -> String {
        let mut keys = vec![r#""""#, r#""b""#, r#""a é""#];
        self.rng.shuffle(&mut keys);
        self.repeated(name, |this| {
            format!("{{ key: {} value: {} }}", keys.pop().unwrap_or_default(), this.pick(values))
        })
    }

    fn note(&mut self, depth: u8) -> String {
        let units = self.pick(&["Units", "notes.Units", "lab.notes.Units"]);
        let mut members = vec![
            format!("text: {}", self.pick(STRINGS)),
            format!("raw: {}", self.pick(BYTES)),
            format!("low: {}", self.pick(&[INTEGERS, &["-9223372036854775808"]].concat())),
            format!("high: {}", self.pick(&["0", "18446744073709551615"])),
            format!("ratio: {}", self.pick(&["1.5", "-Infinity", "0.1", "16777217", "nan"])),
            self.repeated("steps", Self::real),
            format!("on: {}", self.pick(&["true", "false", "t", "0"])),
            format!("level: {}", self.pick(&["LOW", "BELOW", "1", "-1"])),
            self.map("scores", INTEGERS),
            format!("Extra {{ n: {} }}", self.pick(INTEGERS)),
            format!("[{units}.unit]: {}", self.pick(STRINGS)),
            self.repeated(&format!("[{units}.marks]"), |this| this.pick(INTEGERS)),
        ];
        if depth < 2 {
            members.push(self.repeated("parts", |this| this.note(depth + 1)));
            if self.expands_any && self.is_exotic {
                let packed = self.note(2);
                members.push(format!("any {{ [type.googleapis.com/lab.notes.Note] {packed} }}"));
            }
        }
        self.braces(members, depth == 0)
    }

    fn options(&mut self, holder: &str) -> Vec<String> {
        let prefix = self.pick(&[self.prefix, ".lab.notes."]);
        let name = |option: &str| format!("({prefix}{holder}_{option})");
        let mut all = vec![
            vec![format!("{} = {}", name("count"), self.pick(INTEGERS))],
            vec![format!("{} = {}", name("rate"), self.pick(REALS))],
            Vec::from_iter((0..2).map(|_| format!("{} = {}", name("words"), self.pick(STRINGS)))),
            Vec::from_iter((0..2).map(|_| format!("{} = {}", name("notes"), self.note(0)))),
        ];
        all.push(match self.rng.bool() {
            true => vec![format!("{} = {}", name("note"), self.note(0))],
            false => vec![
                format!("{}.low = {}", name("note"), self.pick(INTEGERS)),
                format!("{}.extra.n = {}", name("note"), self.pick(INTEGERS)),
                format!("{}.({prefix}Units.unit) = {}", name("note"), self.pick(STRINGS)),
            ],
        });
        all.retain(|_| self.rng.u8(..6) == 0);
        if matches!(holder, "field" | "message") {
            let rule = vec![
                format!("text: {}", self.pick(STRINGS)),
                format!("least: {}", self.pick(INTEGERS)),
                self.map("labels", STRINGS),
                self.repeated("steps", Self::real),
            ];
            let meta = vec![
                format!("doc: {}", self.pick(STRINGS)),
                self.map("params", &STRINGS[..4]),
                self.repeated("tags", |this| this.pick(STRINGS)),
            ];
            for (name, members) in [("rules.{}_rule", rule), ("confluent.{}_meta", meta)] {
                let option =
                    format!("({}) = {}", name.replace("{}", holder), self.braces(members, true));
                all.extend((self.rng.u8(..3) == 0).then(|| vec![option]));
            }
        }
        if holder != "oneof" && self.rng.u8(..8) == 0 {
            all.push(vec![format!("deprecated = {}", self.rng.bool())]);
        }
        self.rng.shuffle(&mut all);
        all.concat()
    }

    fn statements(&mut self, holder: &str) -> String {
        self.options(holder).iter().map(|option| format!("option {option};\n")).collect()
    }

    fn brackets(&mut self, holder: &str, more: Option<String>) -> String {
        let options = [self.options(holder), Vec::from_iter(more)].concat();
        if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
    }

    fn field(&mut self, number: u8) -> String {
        let (kind, default) = match self.rng.u8(..7) {
            0 => ("string", self.pick(STRINGS)),
            1 => ("bytes", self.pick(BYTES)),
            2 => ("sint64", self.pick(&INTEGERS[2..])),
            3 => ("double", self.real()),
            4 => ("float", self.real()),
            5 => ("State", self.pick(&["NEW", "LOST"])),
            _ => ("bool", self.pick(&["true", "false"])),
        };
        let (declaration, more) = match self.rng.u8(..5) {
            0 => (format!("repeated {kind}"), None),
            1 => (format!("map<string, {kind}>"), None),
            2 => (format!("optional {kind}"), Some(format!("json_name = \"é {number}\""))),
            _ if self.is_proto3 => (kind.to_owned(), None),
            _ => (format!("optional {kind}"), Some(format!("default = {default}"))),
        };
        format!("{declaration} f_{number} = {number}{};\n", self.brackets("field", more))
    }

    /// Its first message has the string field `id` with the number 1.
    pub(super) fn file(&mut self) -> String {
        let places = [
            ("", "lab.notes.", ""),
            ("package lab.shop;", "notes.", ""),
            ("package lab.notes;", "", ""),
            ("package io.confluent.shop;", "lab.notes.", ""),
            // This message hides the start of the options' full names.
            ("package lab.shop;", "notes.", "message lab {}"),
        ];
        let (package, prefix, hiding) = places[self.rng.usize(..places.len())];
        self.prefix = prefix;
        let mut text = format!(
            "syntax = \"proto{}\"; {package}\n\
             import \"notes.proto\"; import \"rules.proto\"; import \"confluent/meta.proto\";\n",
            2 + u8::from(self.is_proto3)
        );
        text += &self.statements("file");
        text +=
            &format!("message Reading {{\n{}optional string id = 1;\n", self.statements("message"));
        for number in (2..self.rng.u8(3..6)).rev() {
            text += &self.field(number);
        }
        let (oneof, member) = (self.statements("oneof"), self.brackets("field", None));
        text += &format!(
            "oneof choice {{\n{oneof}int32 left = 9{member}; }}\nreserved 20, 30 to 40;\n"
        );
        if !self.is_proto3 {
            let options = self.brackets("field", None);
            text += &format!(
                "extensions 100 to max; extend Reading {{ optional int32 more = 100{options}; }}\n"
            );
        }
        let (item, value) = (self.statements("enum"), self.brackets("enumvalue", None));
        text += &format!("}}\nenum State {{\n{item}NEW = 0; LOST = -3{value}; }}\n{hiding}\n");
        let (service, method) = (self.statements("service"), self.statements("method"));
        let body = if method.is_empty() { ";".to_owned() } else { format!("{{\n{method}}}") };
        text +=
            &format!("service Meter {{\n{service}rpc Put (Reading) returns (Reading) {body} }}\n");
        if package.contains("confluent") {
            text.replace("(confluent.", "(.confluent.")
        } else {
            text
        }
    }
}
