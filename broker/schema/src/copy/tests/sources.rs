//! Sources that limit their lists or inherit configs in their own ways, and the cost of a round.

use serde_json::{Value, json};

use super::{Depth, Pair, Quirk, Registry, options, record, referrer};

fn get(source: &mut Registry, path: &str) -> (u16, Value) {
    let (status, body) = source.respond("GET", path, &Value::Null);
    (status, serde_json::from_slice(&body).unwrap())
}

fn without_schemas_route(_: &mut Registry, path: &str) -> Option<(u16, Value)> {
    path.starts_with("/schemas?").then_some((404, Value::Null))
}

/// The first three items of a list, whatever the offset.
fn first_three(source: &mut Registry, path: &str) -> (u16, Value) {
    get(source, &format!("{}&limit=3", path.split("&offset").next().unwrap()))
}

/// A source whose subjects `s0`, `s1` and so on each have one version with an id of its own.
fn with_subjects(count: usize, quirk: Option<Quirk>) -> Pair {
    let mut pair = Pair { quirk, ..Pair::default() };
    (0..count)
        .for_each(|it| _ = pair.source.register(&format!("s{it}"), &record(&format!("s{it}"), 0)));
    pair
}

#[test]
fn every_kind_of_list_may_have_pages() {
    let mut pair = with_subjects(
        5,
        Some(|source, path| {
            let path = format!("{}&limit=2", path.split("&limit").next()?);
            let path = path.replace(
                "/subjects?deleted=true&offset",
                "/subjects?subjectPrefix=&deleted=true&offset",
            );
            path.contains("offset=").then(|| get(source, &path))
        }),
    );
    for number in 1..6 {
        pair.source.register("s0", &record("s0", number));
        pair.source.register(&format!(":.c{number}:s"), &record("s", 0));
    }
    pair.source.send("DELETE /subjects/s0");
    pair.assert_copies();
}

#[test]
fn versions_beyond_the_end_of_their_list_are_copied_and_followed() {
    let mut pair = with_subjects(
        1,
        Some(|source, path| {
            path.starts_with("/subjects/s0/versions?").then(|| first_three(source, path))
        }),
    );
    (1..9).for_each(|it| _ = pair.source.register("s0", &record("s0", it)));
    for deletions in [&["2", "5", "6", "6?permanent=true", "9"][..], &["8"], &["9?permanent=true"]]
    {
        deletions
            .iter()
            .for_each(|it| _ = pair.source.send(&format!("DELETE /subjects/s0/versions/{it}")));
        pair.assert_copies();
    }
}

#[test]
fn a_subject_that_the_list_omits_is_a_loss_until_it_is_listed() {
    let cut_off: Quirk =
        |source, path| path.starts_with("/subjects?").then(|| first_three(source, path));
    // The omitted subject has the highest id, one between others, or that of a listed subject.
    for (name, has_later, id) in [("z", false, 4), ("z", true, 4), ("s1", true, 2)] {
        let mut pair = with_subjects(3, Some(cut_off));
        pair.source.register("z", &record(name, 0));
        pair.source.register("s0", &record("s0", usize::from(has_later)));
        for _ in 0..2 {
            let expected =
                format!("version 1 of subject z: the source has its id {id}, but omits it");
            assert!(pair.round()[0].starts_with(&expected), "{:?}", pair.round());
        }
        pair.quirk = None;
        pair.assert_copies();
    }
}

#[test]
fn unused_ids_hide_no_subject_that_a_list_may_omit() {
    let tells_highest: Quirk =
        |source, path| path.starts_with("/subjects?").then(|| first_three(source, path));
    let tells_nothing: Quirk = |source, path| match path.strip_suffix("&fetchMaxId=true") {
        Some(path) => Some(get(source, path)),
        None => path.starts_with("/subjects?").then(|| first_three(source, path)),
    };
    let import = |pair: &mut Pair, subject: &str, id: i32| {
        pair.source.call(&format!("PUT /mode/{subject}?force=true"), &json!({"mode": "IMPORT"}));
        let mut schema = record(subject, 1);
        schema["id"] = id.into();
        pair.source.register(subject, &schema);
    };
    for (quirk, hidden, later, depth) in [
        (tells_nothing, 400, None, Depth::Final),
        (tells_nothing, 800, Some(1_000), Depth::News),
        (tells_highest, 100_001, None, Depth::Final),
    ] {
        let mut pair = with_subjects(3, Some(quirk));
        pair.assert_copies();
        import(&mut pair, "z", hidden);
        later.into_iter().for_each(|id| import(&mut pair, "s0", id));
        let expected = format!("version 1 of subject z: the source has its id {hidden}, but omits");
        for depth in [depth, Depth::News] {
            let losses = String::from_iter(pair.run(&options(depth)).losses.lines());
            assert!(losses.starts_with(&expected), "{hidden} {depth:?}: {losses}");
        }
    }
}

#[test]
fn a_list_that_ends_at_the_limit_of_apicurio_is_a_loss() {
    let mut pair = Pair::default();
    pair.forge("/subjects?", 200, &Value::from_iter((0..1_000).map(|it| format!("s{it}"))));
    assert_eq!(pair.round()[0], "");
    pair.forge("/contexts", 200, &json!([":.:"]));
    assert!(pair.round()[0].starts_with("the list of subjects: it ends at the source's limit"));
}

#[test]
fn an_id_is_a_loss_if_it_is_denied_but_not_if_it_is_no_schema() {
    let mut pair = with_subjects(1, None);
    pair.forge("/schemas/ids/3/versions", 200, &json!([{"subject": "api", "version": 1}]));
    pair.forge("/schemas/ids/3?", 200, &json!({"schemaType": "OPENAPI", "schema": "{}"}));
    pair.assert_copies();
    pair.forge("/schemas/ids/2/", 403, &json!({"error_code": 40_301}));
    assert!(pair.round()[0].starts_with("id 2: the source's registry responded with status 403"));
    pair.forge("/schemas/ids/", 403, &json!({"error_code": 40_301}));
    pair.assert_copies();
}

#[test]
fn a_round_reads_what_has_changed_and_misses_no_new_version() {
    for (quirk, requests_max) in [(None, 400), (Some(without_schemas_route as Quirk), 1_400)] {
        let mut pair = with_subjects(1_000, quirk);
        pair.source.send("DELETE /subjects/s990");
        pair.source.send("DELETE /subjects/s991");
        pair.source.call("PUT /config/s992", &json!({"compatibility": "NONE"}));
        pair.forge("/config/s992", 200, &json!({"compatibilityLevel": "NONE", "future": 1}));
        let noted = pair.round();
        assert!(noted[0].is_empty() && noted[1].contains("future"), "{noted:?}");
        assert_eq!(pair.round(), noted);
        assert!(
            pair.paths.len() <= requests_max && pair.waits <= 35,
            "{} {}",
            pair.paths.len(),
            pair.waits
        );

        let source = &mut pair.source;
        source.call("PUT /config", &json!({"compatibility": "NONE"}));
        source.register("s991", &record("s0", 0));
        source.register("s993", &record("s0", 0));
        source.register("s994", &record("s994", 1));
        source.send("DELETE /subjects/s994/versions/2");
        source.register("s995", &referrer("s995", "s996"));
        source.register("new", &record("s0", 0));
        source.send("DELETE /subjects/s997");
        pair.copy.send("DELETE /subjects/s998");
        assert_eq!(pair.round(), noted);
        assert_eq!(pair.copy.all(), pair.source.all());
        assert!(pair.paths.len() <= requests_max + 150, "{}", pair.paths.len());
    }
}

#[test]
fn the_unchanged_subjects_take_turns_and_a_verification_reads_all() {
    let mut pair = with_subjects(150, None);
    pair.assert_copies();
    for (level, depths) in [("FULL", &[Depth::News; 3][..]), ("NONE", &[Depth::Full])] {
        let paths = Vec::from_iter((0..150).map(|it| format!("/config/s{it}")));
        paths.iter().for_each(|it| {
            _ = pair.source.call(&format!("PUT {it}"), &json!({"compatibility": level}))
        });
        depths.iter().for_each(|it| _ = pair.run(&options(*it)));
        assert!(
            paths
                .iter()
                .all(|it| pair.copy.send(&format!("GET {it}"))["compatibilityLevel"] == level)
        );
    }
}

#[test]
fn the_final_round_finds_a_config_and_a_deletion_out_of_turn() {
    let mut pair = with_subjects(150, None);
    for name in ["s97", "s98"] {
        pair.source.register(name, &record(name, 1));
    }
    pair.source.send("DELETE /subjects/s97/versions/1");
    pair.assert_copies();
    pair.source.send("DELETE /subjects/s97/versions/1?permanent=true");
    pair.source.call("PUT /config/s99", &json!({"compatibility": "FULL"}));
    pair.source.send("DELETE /subjects/s98/versions/1");
    pair.run(&options(Depth::Final));
    assert_eq!(pair.copy.send("GET /config/s99")["compatibilityLevel"], "FULL");
    assert_eq!(pair.copy.send("GET /subjects/s98/versions"), json!([2]));
    assert_eq!(pair.copy.send("GET /subjects/s97/versions?deleted=true"), json!([2]));
}

#[test]
fn an_alias_is_copied() {
    let mut pair = with_subjects(1, None);
    pair.source.call("PUT /config/old", &json!({"alias": "s0"}));
    pair.assert_copies();
    assert_eq!(pair.copy.send("GET /subjects/old/versions/1")["subject"], "s0");
}

#[test]
fn each_subject_gets_the_config_that_applies_to_it_at_the_source() {
    let mut pair = with_subjects(
        2,
        Some(|_, path| {
            let (scope, query) =
                path.strip_prefix("/config")?.split_once('?').unwrap_or_else(|| (&path[7..], ""));
            let global = json!({"compatibilityLevel": "FULL", "normalize": true});
            let level = |it| json!({"compatibilityLevel": it});
            Some(match (scope, query.is_empty()) {
                // Confluent's registry shows `:.__GLOBAL:` under `/config` only on request.
                ("", true) => (200, level("BACKWARD")),
                // Apicurio makes up a level for a subject without one.
                ("/s0", true) => (200, level("NONE")),
                ("" | "/s0", false) => (200, global),
                // Confluent's registry 8.3 merges no fields, and `/config` does not hold in a context.
                ("/s1", _) => (200, level("FORWARD")),
                ("/%3A.dev%3A", false) => (200, level("BACKWARD")),
                _ => (404, json!({"error_code": 40_408})),
            })
        }),
    );
    pair.source.register(":.dev:s", &record("s", 0));
    for _ in 0..2 {
        pair.assert_copies();
        for (subject, level, normalize) in
            [("s0", "FULL", true), ("s1", "FORWARD", false), (":.dev:s", "BACKWARD", false)]
        {
            let config = pair.copy.send(&format!("GET /config/{subject}?defaultToGlobal=true"));
            assert_eq!(config, json!({"compatibilityLevel": level, "normalize": normalize}));
        }
        assert_eq!(get(&mut pair.copy, "/config/s0").0, 404);
    }
}
