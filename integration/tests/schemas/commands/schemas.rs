//! Schemas, and the records that use them.

use anyhow::Result;
use integration::harness::free_port_pair;
use integration::harness::registry::Registry;
use serde_json::{Value, json};

use super::Shell;

const ORDER: &str = r#"{"type":"record","name":"Order","doc":"é","fields":[
  {"name":"name","type":"string"},{"name":"count","type":"int"}]}"#;
const RECORD: &str = r#"{"name":"a","count":2}"#;

fn start() -> Result<(Registry, Shell)> {
    let registry = Registry::start(1, &[("group.initial.rebalance.delay.ms", "0")])?;
    let shell = Shell::of(&registry.bootstrap());
    shell.write("order.avsc", ORDER);
    shell.ok("schema register orders-value order.avsc");
    Ok((registry, shell))
}

#[test]
fn a_subject_is_checked_evolved_and_deleted() -> Result<()> {
    let (_registry, shell) = start()?;
    let required = ORDER.replace("}]}", r#"},{"name":"price","type":"int"}]}"#);
    shell.says("schema check orders-value -", &required, 1, "price");
    shell.says("schema register orders-value -", &required, 1, "price");
    shell.says("schema check other -", &required, 0, "only that the schema is valid");
    shell.says("schema check other -", &ORDER.replace("int", "Nothing"), 1, "Nothing");
    let wrong = ORDER.replace("}]}", r#"},{"name":"price","type":"int","default":null}]}"#);
    for command in ["check other", "check orders-value", "register other"] {
        shell.says(&format!("schema {command} -"), &wrong, 1, "null is not a valid int");
    }
    shell.says("schema compatibility --set none", "", 2, "--global");
    assert_eq!(shell.ok("schema compatibility orders-value --set forward"), "FORWARD\n");
    assert_eq!(shell.ok("schema compatibility"), "BACKWARD\n");
    shell.says("schema check orders-value - --json", &required, 0, r#""compatible":true"#);
    shell.says("schema register orders-value -", &required, 0, "version 2");
    assert_eq!(shell.ok("schema compatibility orders-value --reset"), "BACKWARD\n");
    assert_eq!(shell.ok("schema show orders-value --version 1"), shell.ok("schema show --id 1"));
    shell.says("schema show orders", "", 3, "nearest: orders-value");

    assert_eq!(shell.json("schema mode --global --set readonly")["mode"], "READONLY");
    shell.run("schema register other order.avsc", "", 1);
    shell.says("schema register other order.avsc --dry-run", "", 1, "takes no new schema");
    shell.says("schema mode readwrite", "", 2, "--set readwrite");
    shell.says("schema delete orders-value --dry-run", "", 1, "is in READONLY mode");
    shell.ok("schema mode --global --set readwrite");

    shell.says("schema delete orders-value --permanent", "", 1, "still live");
    assert_eq!(shell.json("schema delete orders-value -v 1")["versions"], json!([1]));
    let versions = shell.json("schema list orders-value --deleted");
    assert_eq!([&versions[0]["state"], &versions[1]["state"]], ["deleted", "live"]);
    shell.ok("schema delete orders-value");
    assert_eq!(
        [shell.ok("schema list"), shell.ok("schema list --deleted")],
        ["", "orders-value\n"]
    );
    shell.ok("schema delete orders-value --permanent");
    shell.run("schema delete orders-value", "", 3);
    shell.ok("schema delete orders-value --if-exists");
    Ok(())
}

#[test]
fn files_and_subjects_are_read_as_people_write_them() -> Result<()> {
    let (_registry, shell) = start()?;
    let windows = format!("\u{feff}{}\r\n", ORDER.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for content in [windows.into_bytes(), utf16, shell.ok("schema show orders-value").into_bytes()]
    {
        shell.write("saved.json", content);
        assert_eq!(shell.json("schema register orders-value saved.json")["version"], 1);
    }
    shell.write("latin1.avsc", b"{\n\"doc\":\"\xe9\"}");
    shell.says("schema register x latin1.avsc", "", 1, "line 2 is not UTF-8");
    shell.says("schema register x -", r#"{"type":"string"}"#, 1, "--type");
    shell.says("schema register x -", "\n", 1, "empty");
    let subject = "a/b?c=%20+ü#";
    assert_eq!(shell.json(&format!("schema register {subject} order.avsc"))["subject"], subject);
    Ok(())
}

#[test]
fn keys_and_values_of_each_format_round_trip_with_references() -> Result<()> {
    let (_registry, shell) = start()?;
    let formats = [
        (
            "avro",
            "Order",
            ORDER,
            r#"{"type":"record","name":"Sale","fields":[{"name":"order","type":"Order"}]}"#,
            "026104",
        ),
        (
            "protobuf",
            "order.proto",
            r#"syntax = "proto3"; message Order { string name = 1; int32 count = 2; }"#,
            r#"syntax = "proto3"; import "order.proto"; message Sale { Order order = 1; }"#,
            "000a050a01611002",
        ),
        (
            "json",
            "order.json",
            r#"{"type":"object","properties":{"name":{"type":"string"},"count":{"type":"integer"}}}"#,
            r#"{"type":"object","properties":{"order":{"$ref":"order.json"}}}"#,
            "7b226f72646572223a7b226e616d65223a2261222c22636f756e74223a327d7d",
        ),
    ];
    let line = format!("{RECORD}|{{\"order\":{RECORD}}}\n");
    for (topic, name, key, value, payload) in formats {
        shell.run(&format!("schema register {topic}-key -"), key, 0);
        shell.run(&format!("schema register {topic}-value - -r {name}={topic}-key"), value, 0);
        let produce = format!("produce {topic} -K | --key-format schema --value-format schema");
        let invalid = format!("{RECORD}|{}", r#"{"order":{"name":"a","count":"many"}}"#);
        shell.says(&produce, &format!("{line}\n{invalid}"), 1, "line 3: invalid value");
        shell.run(&produce, &line, 0);
        assert_eq!(shell.ok(&format!(r"consume {topic} -e -d -f %k|%s\n")), line);
        let id = shell.json(&format!("schema show {topic}-value"))["id"].as_i64().expect("an id");
        let hex = format!("consume {topic} -e --value-format hex");
        assert_eq!(shell.ok(&hex), format!("00{id:08x}{payload}\n"));

        let export = shell.ok(&format!("consume {topic} -e -d -J"));
        assert_eq!(serde_json::from_str::<Value>(&export)?["payload"]["order"]["count"], 2);
        shell.says(&format!("produce {topic} -J"), &export, 1, "--key-format schema");
        shell.run(
            &format!("produce {topic} -J --key-format schema --value-schema-id {id}"),
            &export,
            0,
        );
        assert_eq!(shell.ok(&hex), format!("00{id:08x}{payload}\n").repeat(2));
    }
    Ok(())
}

#[test]
fn an_undecodable_record_is_reported_and_printed() -> Result<()> {
    let (_registry, shell) = start()?;
    // An unknown id, truncated data, and plain text.
    shell.run("produce orders --value-format hex", "000000006300\n000000000108\n6869\n", 0);
    let controls = r#"{"name":"\u001b[2J\u009b\u202e","count":1}"#;
    shell.run("produce orders --value-format schema", controls, 0);
    let [stdout, stderr] = shell.run("consume orders -e -d", "", 1);
    assert_eq!(stdout, format!("base64:AAAAAGMA\nbase64:AAAAAAEI\nhi\n{controls}\n"));
    assert!(stderr.contains("offset 1 of orders-0") && stderr.contains("2 records"), "{stderr}");
    let [export, _] = shell.run("consume orders -e --value-format schema -J", "", 1);
    shell.run("produce copy -J --value-subject orders-value", &export, 0);
    assert_eq!(shell.ok("consume copy -e"), shell.ok("consume orders -e"));
    assert!(shell.ok("consume orders -e").starts_with("\0\0\0\0c\0\n"), "decoding is opt-in");
    Ok(())
}

#[test]
fn a_group_does_not_pass_a_record_while_the_registry_is_down() -> Result<()> {
    let (registry, shell) = start()?;
    shell.run("produce orders", "plain", 0);
    shell.run("produce orders --value-format schema", RECORD, 0);
    let down = format!("consume orders -e -g g --schema-registry 127.0.0.1:{}", free_port_pair());
    assert_eq!(shell.run(&format!("{down} --timeout 3"), "", 5)[0], "plain\n");
    assert_eq!(shell.ok(&format!("{down},{}", registry.url(1))), format!("{RECORD}\n"));
    Ok(())
}

#[test]
fn a_replay_changes_no_schema_or_message_unasked() -> Result<()> {
    let (_registry, shell) = start()?;
    let schema = r#"syntax = "proto3"; message A { int32 n = 1; } message B { int32 n = 2; }"#;
    shell.run("schema register t-value -", schema, 0);
    shell.run("produce t --value-message B", r#"{"n":1}"#, 0);
    let export = shell.ok("consume t -e -d -J");
    shell.says("produce t -J --value-format schema", &export, 1, "--value-message");
    shell.run("produce t -J --value-message B", &export, 0);
    shell.run("schema register t-value -", &format!("{schema} message C {{}}"), 0);
    shell.says("produce t -J --value-message B", &export, 1, "--value-schema-id");
    Ok(())
}

#[test]
fn a_schemas_own_reference_wins_over_an_indirect_one() -> Result<()> {
    let (_registry, shell) = start()?;
    let wider = ORDER.replace("}]}", r#"},{"name":"price","type":"int","default":3}]}"#);
    shell.run("schema register orders-value -", &wider, 0);
    let item = r#"{"type":"record","name":"Item","fields":[{"name":"o","type":"Order"}]}"#;
    shell.run("schema register item - -r Order=orders-value:1", item, 0);
    let sale = item.replace("Item", "Sale").replace("Order", "Item");
    shell.run("schema register t-value - -r Item=item -r Order=orders-value:2", &sale, 0);
    shell.run(
        "produce t --value-format schema",
        r#"{"o":{"o":{"name":"a","count":2,"price":3}}}"#,
        0,
    );
    assert!(shell.ok("consume t -e --value-format hex").ends_with("02610406\n"));
    // Java's serializers write with the first reference that has the name.
    shell.run("produce t --value-format hex", "0000000004026104", 0);
    assert!(shell.ok("consume t -e -d").ends_with(&format!("{{\"o\":{{\"o\":{RECORD}}}}}\n")));
    assert_eq!(shell.ok("consume t -e -d -f %o -w value.o.o.price=3"), "01", "its default");

    // A reference is in the context of its schema, although the topic's subject names none.
    shell.run("schema register :.qa:orders-value -", &ORDER.replace("count", "total"), 0);
    shell.run("schema register :.qa:items-value - -r Order=orders-value:1", item, 0);
    shell.run("produce items --value-format hex", "0000000002026104", 0);
    assert_eq!(shell.ok("consume items -e -d"), "{\"o\":{\"name\":\"a\",\"total\":2}}\n");
    Ok(())
}

#[test]
fn a_command_says_what_it_has_changed_and_changes_nothing_else() -> Result<()> {
    let (registry, shell) = start()?;
    shell.ok("schema mode orders-value --set import --force");
    shell.says(
        "schema register orders-value order.avsc --id 42",
        "",
        0,
        "version 2: AVRO schema with id 42",
    );
    shell.ok("schema mode orders-value --reset");
    shell.says("schema mode orders-value --reset", "", 3, "no mode of its own");
    shell.says("schema register orders-value -", &ORDER.replace('é', "e"), 0, "version 3");
    shell.says("schema register orders-value order.avsc", "", 0, "its latest version is 3");
    let guid = registry.http(1).get("/schemas/ids/1")?["guid"].clone();
    let shown = shell.ok(&format!("schema show --guid {}", guid.as_str().unwrap()));
    assert_eq!(shown, shell.ok("schema show --id 1"));

    let config = json!({"alias": "orders-value", "compatibility": "FULL"});
    registry.http(1).ok("PUT", "/config/alias-value", &config)?;
    shell.says("schema compatibility alias-value --set none", "", 1, "is an alias");
    assert_eq!(shell.ok("schema compatibility alias-value"), "BACKWARD\n");
    shell.says("schema compatibility alias-value --reset", "", 0, "of orders-value applies");
    assert_eq!(registry.http(1).get("/config/alias-value")?["compatibilityLevel"], "BACKWARD");
    shell.ok("topic create alias --config confluent.value.schema.validation=true");
    shell.run("produce alias --value-format schema", RECORD, 0);
    shell.says("produce alias --value-message Order", RECORD, 1, "only Protobuf has messages");
    shell.says("schema compatibility ordres --set full", "", 0, "has no versions yet");

    shell.ok("schema mode --global --set readonly_override");
    shell.says("schema mode orders-value --set readwrite", "", 1, "overrides READWRITE");
    shell.says("schema register orders-value -", r#""int""#, 1, "The registry is in");
    Ok(())
}

#[test]
fn a_guessed_context_is_reported() -> Result<()> {
    let (registry, shell) = start()?;
    shell.ok("schema register :.qa:other order.avsc");
    shell.ok("topic create events");
    shell.run("produce events --value-subject :.qa:other", RECORD, 0);
    shell.says("consume events -e --decode", "", 4, "URL/contexts/NAME");
    let options =
        format!("-e --value-format schema --schema-registry {}/contexts", registry.url(1));
    assert_eq!(shell.ok(&format!("consume events {options}/.qa")), format!("{RECORD}\n"));
    shell.run("produce other --value-subject orders-value", RECORD, 0);
    assert_eq!(shell.ok(&format!("consume other {options}/.")), format!("{RECORD}\n"));
    Ok(())
}
