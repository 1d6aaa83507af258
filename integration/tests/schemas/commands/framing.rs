//! How records name their schema, and what only looks like a schema id.

use anyhow::{Context, Result, ensure};
use integration::harness::eventually;
use integration::harness::registry::Registry;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
use serde_json::json;

use super::Shell;

#[test]
fn ids_in_headers_are_decoded_and_replayed_and_integer_keys_are_left_alone() -> Result<()> {
    let registry = Registry::start(1, &[("log.retention.ms", "-1")])?;
    let (shell, mut http) = (Shell::of(&registry.bootstrap()), registry.http(1));
    shell.ok("topic create orders");
    let text = "syntax = 'proto3'; message Paid { int32 n = 1; } message Voided { int32 v = 1; }";
    let body = json!({"schemaType": "PROTOBUF", "schema": text});
    let registered = http.ok("POST", "/subjects/orders-value/versions", &body)?;
    let guid = registered["guid"].as_str().context("no GUID")?.replace('-', "");
    let guid = u128::from_str_radix(&guid, 16)?.to_be_bytes();
    // The message indexes follow the id. The key starts like schema id 1.
    let (ids, key) =
        ([[&[1], &guid[..], &[2, 2]].concat(), vec![0, 0, 0, 0, 1, 2, 2]], 1_u64 << 24);
    let (mut batch, key) = (BatchBuilder::new(BatchOptions::default()), key.to_be_bytes());
    for id in &ids {
        let headers = [(&b"__value_schema_id"[..], Some(&id[..]))];
        let (key, value) = (Some(&key[..]), Some(&[8, 7][..]));
        batch.push(NewRecord { key, value, headers: &headers, ..NewRecord::default() })?;
    }
    let mut client = eventually(|| registry.router().leader("orders", 0))?;
    eventually(|| client.try_offset("orders", 0, -1))?;
    assert_eq!(client.produce("orders", 0, batch.build()?.to_vec()).error_code, 0);

    let [export, warning] = shell.run("consume orders -e --decode -J", "", 4);
    assert!(warning.contains("keys of 8 bytes are not decoded"), "{warning}");
    assert!(!export.contains("key_schema_id"), "{export}");
    shell.run("produce orders -J --value-format schema --value-message Voided", &export, 0);
    assert_eq!(shell.ok("consume orders -e --decode"), "{\"v\":7}\n".repeat(4));

    // `Paid` has no field 2.
    shell.run("produce orders --value-format hex", "00000000010008011005", 0);
    let [decoded, warning] = shell.run("consume orders -e --decode -o 4", "", 4);
    assert!(decoded == "{\"n\":1}\n" && warning.contains("lacks field 2 of Paid"), "{warning}");
    assert_eq!(shell.ok("consume orders -e --decode -w value.n=1 -f %o"), "4");
    Ok(())
}

#[test]
fn a_change_that_can_break_a_reader_is_accepted_with_a_warning() -> Result<()> {
    let registry = Registry::start(1, &[])?;
    let shell = Shell::of(&registry.bootstrap());
    shell.write("old.proto", "syntax = 'proto3'; message A { int32 n = 1; }");
    shell.write("new.proto", "syntax = 'proto3'; message A { repeated int32 n = 1; }");
    shell.ok("schema register s old.proto");
    shell.says("schema check s new.proto", "", 0, "a reader may fail: FIELD_NUMERIC_LABEL_CHANGED");
    shell.ok("schema register s new.proto");
    Ok(())
}

#[test]
fn only_a_text_of_kelda_0_3_counts_map_entries() -> Result<()> {
    // A file with this former setting still starts.
    let registry = Registry::start(1, &[("kelda.schema.registry.taken.over", "false")])?;
    let shell = Shell::of(&registry.bootstrap());
    let text = "syntax = 'proto3'; message E { map<bool, bool> m = 1; message Voided {} }";
    let body = json!({"schemaType": "PROTOBUF", "schema": text, "id": 1});
    let key = r#"{"keytype":"SCHEMA","subject":"e-value","version":1,"magic":1}"#;
    shell.ok("topic create _schemas --config cleanup.policy=compact");
    shell.run(
        "produce _schemas -J",
        &json!({"key": key, "payload": body.to_string()}).to_string(),
        0,
    );
    shell.ok("topic create e");
    shell.run("produce e --value-message Voided", "{}", 0);
    let [export, warnings] = shell.run("consume e -e --decode -J", "", 0);
    assert!(export.contains(r#"_message_indexes":[0,0]"#), "{export}");
    assert!(!warnings.contains("follows a map"), "{warnings}");
    shell.says("schema register e-value -", text, 0, "version 1");

    // That release created the topic with these configs.
    shell.ok("topic alter _schemas --config compression.type=producer \
         --config max.message.bytes=8388608 --config segment.bytes=104857600");
    eventually(|| {
        shell.run("produce e --value-message Voided", "{}", 0);
        let export = shell.ok("consume e -e --decode -J");
        ensure!(export.contains(r#"_message_indexes":[0,1]"#), "{export}");
        Ok(())
    })?;
    Ok(())
}
