//! Option values that clients must be able to read, and the texts of earlier releases.

use proptest::prelude::*;

use super::{Schema, repaired};

const DECLARATIONS: &str = "package lab; import 'google/protobuf/descriptor.proto';
    import 'google/protobuf/any.proto'; import 'confluent/meta.proto';
    message Range { repeated Range parts = 1; optional google.protobuf.Any any = 2; extensions 10 to 20; }
    message Units { extend Range { optional string unit = 10; } }
    extend google.protobuf.FieldOptions { optional Range range = 50001; }";

fn with_option(option: &str) -> Schema {
    let text = format!("{DECLARATIONS} message M {{ optional int32 a = 1 [{option}]; }}");
    Schema::parse(&text, &[]).unwrap()
}

fn option_of(text: &str) -> &str {
    text.split_once("a = 1 [").unwrap().1.split_once("];\n").unwrap().0
}

#[test]
fn values_are_printed_and_repaired_as_java_needs_them() {
    // The submitted option, the text of earlier releases, and the current one.
    for [submitted, former, current] in [
        [
            "(x) = {a: -40, b: -inf}",
            "(x) = { a : - 40 , b : - inf }",
            "(x) = { a : -40 , b : -inf }",
        ],
        ["(x) = {[p.q]: [-.5]}", "(x) = { [ p . q ] : [ - 0.5 ] }", "(x) = { [p.q] : [ -0.5 ] }"],
        [
            "(x) = {a.b: c.d-e (.f): [[1],]}",
            "(x) = { a . b : c . d - e ( . f ) : [ [ 1 ] , ] }",
            "(x) = { a.b : c.d-e ( .f ) : [ [ 1 ] ] }",
        ],
        ["(x) = {a <>; b [{}]}", "(x) = { a < > ; b [ { } ] }", "(x) = { a { } , b : [ { } ] }"],
        [
            r#"(x) = {a: 'é - 1' "\"\n"}"#,
            r#"(x) = { a : "\xc3\xa9 - 1" "\"\n" }"#,
            r#"(x) = { a : "é - 1\"\n" }"#,
        ],
        [
            "(confluent.field_meta) = {doc: 'params: [{}]' params {key: 'a\"' value: ''}
               params {} params {key: '' value: '}'} tags: 't'}",
            r#"(confluent.field_meta) = { doc: "params: [{}]", params: [{}, { value: "}" }, { key: "a\"" }], tags: ["t"] }"#,
            r#"(confluent.field_meta) = { doc: "params: [{}]", params: [{ key: "", value: "" }, { key: "", value: "}" }, { key: "a\"", value: "" }], tags: ["t"] }"#,
        ],
    ] {
        let schema = with_option(submitted);
        schema.validate().unwrap();
        for (is_normalized, text) in [(false, &schema.canonical), (true, &schema.normalized)] {
            let stored = schema.former_text(is_normalized).unwrap();
            assert_eq!([option_of(stored), option_of(text)], [former, current]);
            assert_eq!(repaired(stored).as_ref(), Some(text));
            assert_eq!(repaired(text), None);
            assert_eq!(Schema::parse(stored, &[]).unwrap().identity(), schema.identity());
        }
    }
}

#[test]
fn a_value_that_clients_can_read_keeps_its_text() {
    for option in [r#"(x) = { a : 1 , b { c : "\xff - 1" } }"#, "(x) = {  }", "(lab.range) = {}"] {
        let schema = with_option(option);
        assert_eq!(option_of(&schema.canonical), option);
        assert_eq!((schema.former_text(false), repaired(&schema.canonical)), (None, None));
    }
    for foreign in [
        "option (x) = {\n  a: -1\n};\n",
        "// option (x) = { a : - 1 };\n",
        "option go_package = \"(x) = { a : - 1 }\";\n",
        "option (other.field_meta) = { params: [{ key: \"a\" }] };\n",
    ] {
        assert_eq!(repaired(foreign), None);
    }
}

#[test]
fn relative_names_and_lists_without_a_colon_reach_the_descriptor() {
    let schema = with_option(
        "(range) = { parts [{ [Units.unit]: 'C' }]
           any { [type.googleapis.com/lab.Range] { [Units.unit]: 'F' } } }",
    );
    let expected = r#"(lab.range) = { parts: [{ [lab.Units.unit]: "C" }], any: { type_url: "type.googleapis.com/lab.Range", value: "R\001F" } }"#;
    let described = Schema::parse(&schema.serialized().unwrap(), &[]).unwrap();
    assert_eq!([option_of(&schema.canonical), option_of(&described.canonical)], [expected; 2]);
    assert!(schema.check_readable().unwrap_err().to_string().contains("expanded Any"));
    described.check_readable().unwrap();
}

#[test]
fn the_options_of_a_message_are_found_from_outside_of_it() {
    let text = "import 'google/protobuf/descriptor.proto';
        extend google.protobuf.MessageOptions { optional int32 x = 5000; optional int32 y = 5001; }
        message M { option (x) = 1; option (y) = 2; optional int32 y = 1;
          extend google.protobuf.MessageOptions { optional int32 x = 5002; } }";
    let schema = Schema::parse(text, &[]).unwrap();
    assert!(schema.canonical.contains("option (.x) = 1;\n  option (y) = 2;"));
    assert!(schema.former_text(false).unwrap().contains("option (M.x) = 1;"));
    schema.check_readable().unwrap();
}

#[test]
fn a_name_that_a_declaration_hides_gets_a_leading_dot() {
    let text = format!(
        "{DECLARATIONS} message lab {{}} message M {{ optional int32 a = 1 [(range) = {{}}]; }}"
    );
    let schema = Schema::parse(&text, &[]).unwrap();
    let stored = schema.former_text(false).unwrap();
    assert_eq!(option_of(&schema.canonical), "(.lab.range) = {}");
    assert_eq!(option_of(stored), "(lab.range) = {}");
    let check = |text| Schema::parse(text, &[]).unwrap().check_readable();
    assert!(check(stored).unwrap_err().to_string().contains("leading dot"));
    check(&schema.canonical).unwrap();
}

#[test]
fn a_value_that_a_client_cannot_parse_is_stored_data_but_no_new_schema() {
    for (value, reason) in [
        ("{ [type.googleapis.com/p.T] { a: 1 } }", "expanded Any"),
        ("{ a b }", "text format"),
        ("{ a: 2024-01-01 }", "text format"),
        ("{ a: [1 2] }", "text format"),
        ("{ a: < } ", "text format"),
    ] {
        let schema = with_option(&format!("(x) = {value}"));
        let error = schema.validate_leniently().unwrap_err();
        assert!(
            error.to_string().starts_with("option (x): ") && error.to_string().contains(reason)
        );
        assert_eq!(schema.check_readable(), Err(error));
    }
}

#[test]
fn an_extension_after_a_field_name_needs_its_declaration() {
    for (name, is_readable) in [
        ("(x).(y)", true),
        ("(x).(y).(z).a.b", true),
        ("(x).a.(y)", false),
        ("(x).(z).a.(y).b", false),
        ("x.(y)", false),
    ] {
        let schema = with_option(&format!("{name} = 1"));
        assert_eq!(option_of(&schema.canonical), format!("{name} = 1"));
        assert_eq!(schema.validate_leniently().is_ok(), is_readable, "{name}");
    }
    let declared = with_option("(range).parts.(Units.unit) = 'C'");
    assert_eq!(
        option_of(&declared.canonical),
        r#"(lab.range) = { parts: [{ [lab.Units.unit]: "C" }] }"#
    );
    declared.validate().unwrap();
    assert!(declared.check_readable().unwrap_err().to_string().contains("in parentheses"));
}

#[test]
fn a_group_has_only_fields_and_no_options() {
    for (group, fault) in [
        ("{ optional int32 n = 1 [deprecated = true]; map<int32, M> m = 2; }", None),
        ("[json_name = 'g'] {}", None),
        ("[deprecated = true] {}", Some("options")),
        ("[json_name = 'h'] {}", Some("options")),
        ("{ option deprecated = true; }", Some("options")),
        ("{ optional group H = 1 {} }", Some("a nested group")),
        ("{ oneof o { int32 n = 1; } }", Some("a oneof")),
        ("{ extensions 1 to 2; }", Some("extensions")),
        ("{ extend M { optional int32 n = 9; } }", Some("extensions")),
        ("{ reserved 1; }", Some("reserved fields")),
        ("{ reserved 'n'; }", Some("reserved fields")),
        ("{ message N {} }", Some("a nested type")),
        ("{ enum E { A = 0; } }", Some("a nested type")),
    ] {
        let text = format!("message M {{ extensions 9; optional group G = 1 {group} }}");
        let schema = Schema::parse(&text, &[]).unwrap();
        let described = Schema::parse(&schema.serialized().unwrap(), &[]).unwrap();
        let expected = fault.map(|it| format!("M.g: Java cannot parse a group with {it}"));
        for schema in [schema, described] {
            assert_eq!(
                schema.validate_leniently().err().map(|it| it.to_string()),
                expected,
                "{group}"
            );
        }
    }
}

#[test]
fn the_entry_message_of_a_map_in_a_group_is_printed_as_a_map() {
    let schema = Schema::parse(
        "message M { optional group G = 1 { repeated MEntry m = 1; message MEntry {
           option map_entry = true; optional bool key = 1; optional bool value = 2; } } }",
        &[],
    )
    .unwrap();
    schema.validate().unwrap();
    assert!(schema.canonical.contains("map<bool, bool> m = 1;"), "{}", schema.canonical);
    let stored = Schema::parse(schema.former_text(false).unwrap(), &[]).unwrap();
    assert_eq!(stored.identity(), schema.identity());
    assert!(stored.check_readable().unwrap_err().to_string().contains("entry message"));
}

#[test]
fn a_repair_is_bounded() {
    for parts in [["a : { ", "} "], ["[ ", "] "]] {
        let [start, end] = parts.map(|it| it.repeat(50_000));
        assert_eq!(repaired(&format!("option (x) = {{ b : - 1 c : {{ {start}{end}}} }};")), None);
        assert_eq!(repaired(&format!("option (x) = {{ b : - 1 c : {start}{end}}};")), None);
    }
}

proptest! {
    #[test]
    fn any_line_is_repaired_at_most_once(
        name in "x|confluent\\.field_meta",
        value in r#"((a|1|-|:|,|;|\.|/|\[|\]|\{|\}|<|>|"|é|\\|"\\xc3\\xa9"|params: \[\{|key: "|value: "") ?){0,12}"#,
    ) {
        if let Some(text) = repaired(&format!("option ({name}) = {{ {value} }};\n")) {
            prop_assert_eq!(repaired(&text), None);
        }
    }
}
