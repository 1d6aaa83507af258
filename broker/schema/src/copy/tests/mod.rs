//! Rounds between two registries in memory.

mod sources;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use serde_json::{Value, json};

use super::{Changes, Depth, Options, Report, Settled, Sides};
use crate::{Environment, Request, State};

#[derive(Default)]
struct Registry(State);

impl Registry {
    fn respond(&mut self, method: &str, path: &str, body: &Value) -> (u16, Vec<u8>) {
        let environment = Environment::new("id", (0, 0), usize::MAX, &|_, _| true);
        let request = Request::new(method, path, body.to_string().into_bytes());
        let response = request.decide(&self.0, &environment);
        response.records.iter().for_each(|it| self.0.apply_next(it).unwrap());
        (response.status, response.body)
    }

    /// The body of a successful response.
    #[track_caller]
    fn call(&mut self, line: &str, body: &Value) -> Value {
        let (method, path) = line.split_once(' ').unwrap();
        let (status, body) = self.respond(method, path, body);
        let body = serde_json::from_slice(&body).unwrap();
        assert_eq!(status, 200, "{line}: {body}");
        body
    }

    #[track_caller]
    fn send(&mut self, line: &str) -> Value {
        self.call(line, &Value::Null)
    }

    #[track_caller]
    fn register(&mut self, subject: &str, body: &Value) -> i64 {
        self.call(&format!("POST /subjects/{subject}/versions"), body)["id"].as_i64().unwrap()
    }

    fn erase(&mut self, subject: &str) {
        self.respond("DELETE", &format!("/subjects/{subject}"), &Value::Null);
        self.send(&format!("DELETE /subjects/{subject}?permanent=true"));
    }

    fn all(&mut self) -> Value {
        self.send("GET /schemas?deleted=true&subjectPrefix=:*:")
    }

    /// Each version as `SUBJECT/VERSION`, with a `-` if it is soft-deleted.
    fn names(&self) -> String {
        let all = self.0.with_prefix("");
        let sign = |is_deleted| if is_deleted { "-" } else { "" };
        let all = all.map(|it| format!("{}{}/{}", sign(it.is_deleted), it.subject, it.number));
        Vec::from_iter(all).join(" ")
    }
}

/// Another registry's response to a path, where that differs.
type Quirk = fn(&mut Registry, &str) -> Option<(u16, Value)>;

#[derive(Default)]
struct Pair {
    source: Registry,
    copy: Registry,
    /// Responses that replace the source's, by the start of their paths.
    forged: BTreeMap<&'static str, (u16, String)>,
    quirk: Option<Quirk>,
    paths: Vec<String>,
    /// How often the last round has waited for responses.
    waits: usize,
    settled: Arc<Settled>,
    /// The subject of each record of a version, in the order of the log.
    written: Vec<String>,
    records: usize,
}

impl Sides for Pair {
    type Error = Infallible;

    /// Responds to only some of the requests at a time, as it may.
    fn get(&mut self, paths: &[String]) -> Result<Vec<(u16, Vec<u8>)>, Infallible> {
        self.waits += 1;
        let respond = |path: &String| {
            self.paths.push(path.clone());
            let forged = self.forged.iter().find(|it| path.starts_with(it.0));
            let forged = forged.map(|(_, (status, body))| (*status, body.clone().into_bytes()));
            let quirk = self.quirk.and_then(|it| it(&mut self.source, path));
            let quirk = quirk.map(|(status, body)| (status, body.to_string().into_bytes()));
            forged.or(quirk).unwrap_or_else(|| self.source.respond("GET", path, &Value::Null))
        };
        Ok(paths.iter().take(64).map(respond).collect())
    }

    fn state(&mut self) -> Result<State, Infallible> {
        Ok(self.copy.0.clone())
    }

    fn commit(
        &mut self,
        decide: &mut dyn FnMut(&State, (u32, u32)) -> Changes,
    ) -> Result<(), Infallible> {
        for record in decide(&self.copy.0, (0, 0)).records {
            let key: Value = serde_json::from_slice(&record.0).unwrap();
            let subject = key["subject"].as_str().filter(|_| key["keytype"] == "SCHEMA");
            self.written.extend(subject.map(str::to_owned));
            self.copy.0.apply_next(&record).unwrap();
            self.records += 1;
        }
        // A writer that cannot tell whether it has succeeded decides again.
        let mut probe = self.copy.0.clone();
        decide(&self.copy.0, (0, 0)).records.iter().for_each(|it| probe.apply_next(it).unwrap());
        assert_eq!(Registry(probe).names(), self.copy.names());
        Ok(())
    }

    fn hold(&mut self, _: usize) {}
}

fn options(depth: Depth) -> Options {
    Options::new("old", "cluster", 64 << 20, depth)
}

impl Pair {
    fn run(&mut self, options: &Options) -> Report {
        self.paths.clear();
        self.waits = 0;
        let (report, outcome) = options.clone().after(Arc::clone(&self.settled)).run(self);
        outcome.unwrap();
        self.settled = report.settled.clone().unwrap();
        report
    }

    /// The losses and the notes of a round.
    fn round(&mut self) -> [String; 2] {
        let report = self.run(&options(Depth::News));
        [report.losses, report.notes].map(|it| Vec::from_iter(it.lines()).join("\n"))
    }

    #[track_caller]
    fn assert_copies(&mut self) {
        assert_eq!(self.round(), ["", ""]);
        assert_eq!(self.copy.all(), self.source.all());
    }

    fn forge(&mut self, path: &'static str, status: u16, body: &Value) {
        self.forged.insert(path, (status, body.to_string()));
    }
}

/// An Avro record with this many optional fields.
fn record(name: &str, fields: usize) -> Value {
    let fields =
        (0..fields).map(|it| json!({"name": format!("f{it}"), "type": "int", "default": 0}));
    let schema = json!({"type": "record", "name": name, "fields": Vec::from_iter(fields)});
    json!({"schema": schema.to_string()})
}

/// A record that contains version 1 of the subject and type `target`.
fn referrer(name: &str, target: &str) -> Value {
    let schema = json!({"type": "record", "name": name, "fields": [{"name": "f", "type": target}]});
    let references = json!([{"name": target, "subject": target, "version": 1}]);
    json!({"schema": schema.to_string(), "references": references})
}

#[test]
fn everything_is_copied_once_and_after_its_references() {
    let mut pair = Pair::default();
    let source = &mut pair.source;
    source.register("z", &record("z", 0));
    source.register("m", &referrer("m", "z"));
    source.register("a", &referrer("a", "m"));
    (0..3).for_each(|it| _ = source.register("b%2Fc", &record("b", it)));
    source.send("DELETE /subjects/b%2Fc/versions/2");
    source.register("gone", &json!({"schemaType": "JSON", "schema": "{}"}));
    source.send("DELETE /subjects/gone");
    let rule = json!({"name": "r", "kind": "CONDITION", "mode": "WRITE", "type": "CEL"});
    let contract = json!({
        "schemaType": "PROTOBUF", "schema": "syntax = \"proto3\"; message M { int32 f = 1; }",
        "metadata": {"properties": {"owner": "x"}}, "ruleSet": {"domainRules": [rule]},
    });
    source.register(":.dev:p", &contract);
    let configs = [("", "FULL"), ("/a", "NONE"), ("/:.dev:", "FORWARD")];
    for (scope, level) in configs {
        source.call(&format!("PUT /config{scope}"), &json!({"compatibility": level}));
    }
    pair.assert_copies();
    assert_eq!(pair.copy.names(), ":.dev:p/1 a/1 b/c/1 -b/c/2 b/c/3 -gone/1 m/1 z/1");
    assert_eq!(pair.written[1..4], ["z", "m", "a"]);
    for (scope, level) in configs {
        assert_eq!(pair.copy.send(&format!("GET /config{scope}"))["compatibilityLevel"], level);
    }
    let (records, reads) = (pair.records, |it: &Pair| {
        it.paths
            .iter()
            .filter(|it| it.starts_with("/subjects/b%2Fc/versions/") && !it.ends_with("latest"))
            .count()
    });
    pair.assert_copies();
    assert_eq!(reads(&pair), 1);
    pair.run(&options(Depth::Full));
    assert_eq!((reads(&pair), pair.records), (3, records));

    pair.source.send("DELETE /config/a");
    pair.source.send("DELETE /subjects/b%2Fc/versions/1");
    pair.assert_copies();
    assert_eq!(pair.copy.respond("GET", "/config/a", &Value::Null).0, 404);
}

#[test]
fn a_version_that_a_registration_would_refuse_is_copied_as_it_is() {
    let mut pair = Pair::default();
    let schema = json!({"type": "record", "name": "web-shop.R", "fields": [
        {"name": "a", "type": "int", "default": null}]});
    let rules = json!({"domainRules": [{"mode": "WRITE_READ", "params": {"a": 1}}]});
    let key = crate::record::Key::bytes(crate::record::KeyType::Schema, "s", Some(1));
    let value = json!({"id": 1, "schema": schema.to_string(), "ruleSet": rules});
    pair.source.0.apply_next(&(key, Some(value.to_string().into()))).unwrap();
    pair.assert_copies();
    assert_eq!(pair.copy.send("GET /schemas/ids/1")["ruleSet"], rules);
}

#[test]
fn a_client_here_takes_no_id_that_the_source_issues_next() {
    let mut pair = Pair::default();
    assert!(pair.run(&options(Depth::News)).is_empty);
    let own = pair.copy.register("own", &record("own", 0));
    assert_eq!(pair.source.register("a", &record("a", 0)), 1);
    pair.source.call("PUT /mode/b", &json!({"mode": "IMPORT"}));
    pair.source.register("b", &json!({"schema": "\"int\"", "id": 7_000_000}));
    assert_eq!(pair.round(), ["", ""]);
    assert!(own > 1_000_000 && pair.copy.register("own", &record("own", 1)) > 8_000_000);
}

#[test]
fn what_this_registry_uses_is_not_overwritten() {
    let mut pair = Pair::default();
    pair.copy.register("own", &record("own", 0));
    pair.copy.register("t", &record("t", 5));
    pair.source.register("a", &record("a", 0));
    pair.source.register("t", &record("t", 0));
    pair.source.register("t", &record("t", 1));
    pair.source.register("r", &referrer("r", "t"));
    pair.source.register("fine", &record("fine", 0));
    pair.source.call("PUT /config", &json!({"compatibility": "NONE"}));
    let (before, [losses, notes]) = (pair.copy.all(), pair.round());
    let expected = [
        "version 1 of subject a: its id 1 belongs to another schema here, in subject own",
        "version 1 of subject t: this cluster has another schema or id as that version",
        "version 2 of subject t: the subject has a version here that is not the source's",
        "version 1 of subject r: it references version 1 of subject t, which is not copied",
    ];
    assert!(expected.iter().all(|it| losses.contains(it)), "{losses}");
    assert_eq!(notes, "the global config: it would also apply to this cluster's own schemas");
    assert_eq!(pair.copy.all().as_array().unwrap()[1..], before.as_array().unwrap()[..]);
    assert_eq!(pair.copy.names(), "fine/1 own/1 t/1");
    assert_eq!(pair.round()[0], losses);

    ["own", "t"].iter().for_each(|it| pair.copy.erase(it));
    pair.assert_copies();
}

#[test]
fn equal_versions_of_this_registry_continue_but_it_is_not_its_own_source() {
    let mut pair = Pair::default();
    pair.copy.register("a", &record("a", 0));
    (0..2).for_each(|it| _ = pair.source.register("a", &record("a", it)));
    let stop = Options::new("old", "id", usize::MAX, Depth::News).run(&mut pair).1.unwrap_err();
    assert!(stop.to_string().contains("own registry") && pair.records == 0, "{stop}");
    pair.assert_copies();
}

/// A source and its copy, with the subjects `a` and `b`.
fn copied() -> Pair {
    let mut pair = Pair::default();
    ["a", "b"].iter().for_each(|it| _ = pair.source.register(it, &record(it, 0)));
    pair.assert_copies();
    pair
}

#[test]
fn only_a_soft_deletion_and_then_a_denial_erase_a_copy() {
    let mut pair = copied();
    pair.source.send("DELETE /subjects/b");
    pair.assert_copies();
    pair.source.erase("b");
    for (status, body) in [(403, json!({"error_code": 40_301})), (404, json!({})), (500, json!(0))]
    {
        pair.forge("/subjects/b/", status, &body);
        pair.round();
        assert_eq!(pair.copy.names(), "a/1 -b/1", "{status}");
    }
    pair.forged.clear();
    pair.run(&options(Depth::News).with_keep(true));
    assert_eq!(pair.copy.names(), "a/1 -b/1");
    pair.assert_copies();
    assert_eq!(pair.copy.names(), "a/1");
}

#[test]
fn a_version_that_the_source_has_lost_stays_readable() {
    let mut pair = copied();
    let whole = pair.source.0.clone();
    pair.source = Registry::default();
    assert!(pair.round()[1].contains("version 1 of subject b: the source does not show it"));
    assert_eq!(pair.copy.names(), "a/1 b/1");
    pair.source.register("a", &record("a", 0));
    for _ in 0..2 {
        assert_eq!(pair.round(), ["", ""]);
        assert_eq!(pair.copy.names(), "a/1 -b/1");
    }
    pair.source.0 = whole;
    pair.assert_copies();
}

#[test]
fn a_reused_number_replaces_only_a_soft_deleted_copy() {
    let mut pair = copied();
    pair.source.erase("b");
    pair.source.register("b", &record("b", 1));
    assert!(pair.round()[0].contains("another schema or id as that version"));
    pair.copy.send("DELETE /subjects/b");
    pair.assert_copies();
}

#[test]
fn a_guid_of_the_source_is_kept_unless_it_is_taken() {
    let mut pair = copied();
    let (taken, free) =
        (pair.copy.all()[0]["guid"].clone(), json!("00000000-0000-0000-0000-000000000007"));
    pair.source.register("c", &record("c", 0));
    let mut version = pair.source.send("GET /subjects/c/versions/1");
    for (guid, loss) in
        [(taken, "its GUID belongs to another schema here, in subject a"), (free, "")]
    {
        version["guid"] = guid;
        pair.forge("/subjects/c/versions/1", 200, &version);
        assert_eq!(pair.round()[0].rsplit(": ").next(), Some(loss));
    }
    assert_eq!(pair.copy.send("GET /subjects/c/versions/1"), version);
}

#[test]
fn an_invalid_version_is_named_and_the_others_are_copied() {
    let reference = |subject, version| json!({"name": "n", "subject": subject, "version": version});
    for (field, value, expected) in [
        ("id", json!(i32::MAX), "the id is not between"),
        ("id", json!(-1), "the id is not between"),
        ("subject", json!("b"), "another subject"),
        ("schemaType", json!("XML"), "the type is not"),
        ("guid", json!("x"), "GUID is malformed"),
        ("schema", json!("x".repeat((1 << 20) + 1)), "exceeds 1 MiB"),
        ("other", json!("x".repeat(4 << 20)), "exceeds 4 MiB"),
        ("metadata", json!({"properties": {"k": "x".repeat(64 << 10)}}), "exceed 64 KiB"),
        ("references", json!(vec![reference("b", 1); 501]), "at most 500 references"),
        ("references", json!([reference("b", -1)]), "names no version"),
        ("references", json!([reference("a", 1)]), "references version 1 of subject a"),
        ("references", json!([reference("hidden", 1)]), "references version 1 of subject hidden"),
    ] {
        let mut pair = Pair::default();
        ["a", "b"].iter().for_each(|it| _ = pair.source.register(it, &record(it, 0)));
        let mut version = pair.source.send("GET /subjects/a/versions/1");
        version[field] = value;
        pair.forge("/subjects/a/versions/1", 200, &version);
        let [losses, _] = pair.round();
        assert!(
            losses.starts_with("version 1 of subject a") && losses.contains(expected),
            "{losses}"
        );
        assert_eq!(pair.copy.names(), "b/1");
    }
}

#[test]
fn lists_and_the_size_of_the_copy_are_bounded() {
    let mut pair = copied();
    pair.forge("/subjects?", 200, &json!(vec![""; 100_001]));
    let stop = options(Depth::News).run(&mut pair).1.unwrap_err().to_string();
    assert!(stop.contains("at most 100,000 names"), "{stop}");

    let names = Vec::from_iter((0..50).map(|it| format!("s{it}")).chain(["a\n".to_owned()]));
    pair.forge("/subjects?", 200, &json!(names));
    pair.forge("/subjects/s", 403, &Value::Null);
    pair.forge("/schemas/ids", 404, &Value::Null);
    let lines = Vec::from_iter(pair.run(&options(Depth::News)).losses.lines());
    assert!(lines[0].starts_with("subject a\\n: ") && lines[10].ends_with("41 more"), "{lines:?}");
    pair.forge("/subjects/s", 500, &json!({"error_code": 50_001, "message": "secret"}));
    let (_, outcome) = options(Depth::News).run(&mut pair);
    assert!(outcome.unwrap_err().to_string().ends_with("status 500 and error 50001"));

    pair.forged.clear();
    pair.source.register("c", &record("c", 0));
    let report = pair.run(&Options::new("old", "cluster", pair.copy.0.size_bytes(), Depth::News));
    assert!(report.losses.lines().any(|it| it.contains("kelda.schema.registry.max.bytes")));
    assert_eq!(pair.copy.names(), "a/1 b/1");
}

#[test]
fn pages_and_contexts_that_a_list_omits_are_read() {
    let mut pair = Pair::default();
    ["a", "b", "c", ":.dev:d"].iter().for_each(|it| _ = pair.source.register(it, &record("r", 0)));
    pair.forge("/subjects?deleted=true&offset=0", 200, &json!(["a", "b"]));
    pair.forge("/subjects?deleted=true&offset=1", 200, &json!(["b", "c"]));
    pair.forge("/subjects?deleted=true&offset=2", 200, &json!(["c"]));
    pair.forge("/config/a", 200, &json!({"compatibilityLevel": "FULL", "future": 1}));
    assert_eq!(
        pair.round(),
        ["", "the config of a: this registry does not accept its field future"]
    );
    assert_eq!(pair.copy.all(), pair.source.all());
    assert_eq!(pair.copy.send("GET /config/a"), json!({"compatibilityLevel": "FULL"}));
}

#[test]
fn a_copy_of_a_misprinted_text_equals_the_repair_that_its_source_serves() {
    let mut pair = Pair::default();
    let stored = "option (range) = { min : - 40 };\n";
    for registry in [&mut pair.source, &mut pair.copy] {
        registry.call("PUT /mode/s", &json!({"mode": "IMPORT"}));
        registry.register("s", &json!({"schemaType": "PROTOBUF", "schema": stored, "id": 1}));
    }
    assert_eq!(pair.source.send("GET /schemas/ids/1")["schema"], stored.replace("- 40", "-40"));
    pair.assert_copies();
    pair.copy = Registry::default();
    pair.assert_copies();
}
