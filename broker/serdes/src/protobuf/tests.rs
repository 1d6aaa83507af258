//! Examples of each form, rule and limit.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::Message;
use prost_reflect::prost::encoding::bytes;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor};

use super::{Schema, builtin};

fn proto3(body: &str) -> String {
    format!("syntax = 'proto3'; {body}")
}

fn parse(text: &str) -> Schema {
    Schema::parse(text, &[]).unwrap()
}

#[track_caller]
fn assert_error<T>(result: Result<T, crate::Error>, expected: &str) {
    let error = result.err().map(|error| error.to_string());
    assert!(
        error.as_ref().is_some_and(|error| error.contains(expected)),
        "{error:?} lacks {expected:?}"
    );
}

/// Compiles a text with the libraries alone.
pub(super) fn compile(text: &str) -> FileDescriptor {
    let mut file: FileDescriptorProto =
        protox::file::File::from_source("default", text).unwrap().into();
    file.source_code_info = None;
    let mut pool =
        if file.dependency.is_empty() { DescriptorPool::new() } else { DescriptorPool::global() };
    pool.add_file_descriptor_proto(file).unwrap();
    pool.get_file_by_name("default").unwrap()
}

/// Checks that all forms of a schema agree and keep every message's index.
pub(super) fn assert_round_trips(schema: &Schema) {
    let indexes = |schema: &Schema| -> Vec<_> {
        let messages = schema.message_indexes().iter();
        messages.map(|(name, _)| super::indexes::write(schema, Some(name)).unwrap().1).collect()
    };
    schema.validate().unwrap();
    let forms = [schema.canonical(), schema.normalized(), schema.serialized().unwrap()]
        .map(|text| parse(&text));
    assert_eq!(forms[0].canonical, schema.canonical);
    assert_eq!(forms[1].canonical, schema.normalized);
    for form in &forms {
        assert_eq!(form.identity(), schema.identity());
    }
    assert_eq!([indexes(&forms[0]), indexes(&forms[2])], [indexes(schema), indexes(schema)]);
}

const EVERYTHING: &str = r#"
    package shop.v1; // No syntax statement means proto2.
    import "google/protobuf/descriptor.proto";
    import public "google/protobuf/empty.proto";
    import weak "google/protobuf/any.proto";
    option optimize_for = CODE_SIZE;
    option java_package = "com." "shop";
    message Note { optional string text = 1; repeated sint32 marks = 2; optional Note next = 3; }
    extend google.protobuf.FieldOptions { optional Note note = 5000; repeated float rates = 5001; }
    extend google.protobuf.OneofOptions { optional bytes tag = 5000; }
    extend google.protobuf.ExtensionRangeOptions { optional Order.State state = 5000; }
    message Order {
      option deprecated = true;
      reserved 20, 30 to 40;
      reserved "old";
      message First {}
      map<int64, Note> notes = 9;
      extend Order { optional group Extra = 100 { optional int32 n = 1; } }
      message Second {}
      repeated group Line = 2 { required bytes sku = 1 [default = "\xff\"\\"]; }
      oneof payment { option (tag) = "\0\xfe"; string card = 4; group Cash = 3 {} }
      optional double limit = 5 [default = -inf, json_name = "max", (rates) = 0.1, (rates) = -2];
      optional string city = 6 [default = "Zürich\n", (note).text = "é//", (note).next = { marks: [1, -2] }];
      repeated State states = 7 [packed = true];
      optional State now = 8 [default = OPEN];
      extensions 100 to 199, 1000 to max [(state) = NEW];
      enum State { option allow_alias = true; NEW = 3; OPEN = 3 [deprecated = true]; LOST = -1; reserved 7 to max; }
    }
    service Orders {
      option deprecated = true;
      rpc Watch (stream Order) returns (stream Note) { option idempotency_level = IDEMPOTENT; }
      rpc Put (Order) returns (google.protobuf.Empty);
    }"#;

#[test]
fn printing_and_serializing_lose_nothing_but_comments() {
    let (schema, compiled) = (parse(EVERYTHING), compile(EVERYTHING).encode_to_vec());
    assert_round_trips(&schema);
    // The layout and the message indexes of text move declarations, which nothing else depends on.
    let sorted = |bytes: &[u8]| {
        fn sort(json: &mut serde_json::Value) {
            let lists =
                json.as_object_mut().into_iter().flatten().filter_map(|it| it.1.as_array_mut());
            for list in lists.filter(|it| it.iter().all(|it| it.is_object())) {
                list.iter_mut().for_each(sort);
                list.sort_by_key(ToString::to_string);
            }
        }
        let pool = compile(EVERYTHING).parent_pool().clone();
        let file = pool.get_message_by_name("google.protobuf.FileDescriptorProto").unwrap();
        let mut json = serde_json::to_value(DynamicMessage::decode(file, bytes).unwrap()).unwrap();
        sort(&mut json);
        json
    };
    assert_eq!(sorted(&compile(&schema.canonical).encode_to_vec()), sorted(&compiled));
    assert_eq!(sorted(&STANDARD.decode(schema.serialized().unwrap()).unwrap()), sorted(&compiled));
    let described = parse(&STANDARD.encode(&compiled));
    assert_eq!(described.encode("{}", Some("Second")).unwrap(), [4, 2, 6]);
    assert_eq!(schema.encode("{}", Some("Second")).unwrap(), [4, 2, 2]);
}

#[test]
fn the_canonical_text_has_one_layout() {
    let schema = parse(&proto3(
        "package p; message A { oneof o { B b = 2; } /* c */ optional int32 a = 1; message B {} }",
    ));
    let expected = "syntax = \"proto3\";\npackage p;\n\nmessage A {\n  optional int32 a = 1;\n\n  \
                    oneof o {\n    B b = 2;\n  }\n\n  message B {}\n}\n";
    assert_eq!(schema.canonical, expected);
}

#[test]
fn the_identity_sorts_everything_but_messages() {
    let text = |body| parse(&proto3(&format!("import 'confluent/meta.proto'; {body}"))).identity();
    assert_eq!(
        text(
            "message A { reserved 5, 4; bool b = 2; E a = 1 [(confluent.field_meta) = {
                doc: '' params { key: 'z' value: '1' } params { key: 'a' } }]; }
              enum E { X = 0; Z = 2; Y = 1; }"
        ),
        text(
            "enum E { X = 0; Y = 1; Z = 0x2; }
              message A { .E a = 1 [(.confluent.field_meta).params = { key: 'a' }, json_name = 'a',
                (confluent.field_meta).params = { value: '1', key: 'z' }];
                bool b = 2; reserved 4 to 5; }"
        ),
    );
    assert_ne!(text("message A {} message B {}"), text("message B {} message A {}"));
}

#[test]
fn every_form_keeps_the_indexes_that_its_sender_writes() {
    assert_round_trips(&parse(
        "message A { repeated MEntry m = 1; optional group G = 2 {} message MEntry {
           option map_entry = true; optional bool key = 1; optional bool value = 2; } }",
    ));
    let entry = "repeated MEntry m = 1; message MEntry { option map_entry = true; string key = 1; bool value = 2; }";
    let [long, short] = [entry, "map<string, bool> m = 1;"]
        .map(|map| proto3(&format!("message A {{ {map} message B {{}} }}")));
    let descriptor = STANDARD.encode(compile(&short).encode_to_vec());
    let index = |text: &str| parse(text).encode("{}", Some("B")).unwrap()[2] / 2;
    // Java skips the entries if it normalizes, and Python sends a descriptor and counts them.
    for (text, expected) in [(&short, [0, 0]), (&long, [1, 0]), (&descriptor, [1, 1])] {
        let schema = parse(text);
        assert_eq!([index(&schema.canonical), index(&schema.normalized)], expected, "{text}");
        assert_eq!(index(&schema.serialized().unwrap()), expected[0]);
        assert_eq!(schema.identity(), parse(&short).identity());
    }
    let mut stored = parse(&short);
    stored.count_entries_in_place();
    assert_eq!(index(&stored.serialized().unwrap()), 1);
}

#[test]
fn a_record_is_read_wherever_its_writer_has_declared_the_maps() {
    let nested = "message B { bool b = 1; } message C { bool c = 2; } message D { bool d = 2; }";
    let schema = parse(&proto3(&format!(
        "message A {{ map<bool, bool> m = 1; map<bool, bool> n = 2; {nested} }}"
    )));
    // One map precedes B in the writer's source. At that position, Java has C.
    assert_eq!(schema.decode(&[4, 0, 2, 8, 1]).unwrap(), r#"{"b":true}"#);
    assert!(!schema.is_ambiguous(&[4, 0, 2, 8, 1]));
    assert_eq!(schema.decode(&[4, 0, 4, 16, 1]).unwrap(), r#"{"d":true}"#);
    assert!(schema.is_ambiguous(&[4, 0, 4, 16, 1]));
}

#[test]
fn a_file_that_only_exports_another_has_its_messages() {
    let leaf = proto3("package p; message A { map<bool, bool> m = 1; message B { bool b = 1; } }");
    let wrapper = |body| Schema::parse(&proto3(body), &[("leaf", &leaf)]).unwrap();
    let schema = wrapper("import public 'leaf';");
    assert_eq!(schema.encode(r#"{"b":true}"#, Some("B")).unwrap(), [4, 0, 0, 8, 1]);
    assert_eq!(schema.decode(&[4, 0, 0, 8, 1]).unwrap(), r#"{"b":true}"#);
    for body in ["import 'leaf';", "import public 'leaf'; enum E { Z = 0; }"] {
        assert_error(wrapper(body).decode(&[0]), "no message with index 0");
    }
}

#[test]
fn defaults_are_read_as_the_serializers_of_java_and_go_print_them() {
    for (kind, printed, valid) in [
        ("bytes", "a.b-c", "'a.b-c'"),
        ("double", "NaN", "nan"),
        ("float", "-Inf", "-inf"),
        ("float", "+Inf", "inf"),
    ] {
        let [printed, valid] = [printed, valid].map(|it| {
            parse(&format!("message A {{ optional {kind} b = 1 [default = {it}]; optional bool c = 2 [default = true]; }}"))
        });
        assert_eq!(printed.canonical, valid.canonical);
    }
}

#[test]
fn schemas_that_the_libraries_alone_reject_are_accepted() {
    assert_round_trips(&parse("message A { extensions 4, 6 [verification = UNVERIFIED]; }"));
    assert_round_trips(&parse(&proto3(
        "/* /* */ message A { string username = 1; string user_name = 2;
           optional int32 id = 3; int32 _id = 4; reserved '_rev', 'r'; }",
    )));
    let schema = parse(
        "\u{feff}message A { optional int32 a = 1 [(not.declared).min = -inf, (x) = {a:1}]; }",
    );
    assert!(schema.canonical.contains("(not.declared).min = -inf,\n    (x) = { a : 1 }\n  ]"));
    assert_round_trips(&parse(&proto3(
        "package db-1.my-shop; import 'options.proto'; message A { db-1.my-shop.A next = 1; }",
    )));
    assert_eq!(parse(&schema.canonical).canonical, schema.canonical);
}

#[test]
fn built_in_files_can_be_imported_and_registered() {
    let mut names: Vec<_> =
        builtin::FILES.iter().map(|(path, _)| format!("{path}.proto")).collect();
    for file in DescriptorPool::global().files() {
        assert_round_trips(&parse(&STANDARD.encode(file.encode_to_vec())));
        names.push(file.name().to_owned());
    }
    let imports: String = names.iter().map(|name| format!("import '{name}';")).collect();
    parse(&proto3(&format!(
        "{imports} message A {{ confluent.type.Decimal d = 1; google.type.Money m = 2; }}"
    )));
}

#[test]
fn imports_are_text_or_descriptors_and_public_ones_are_transitive() {
    let leaf = parse(&proto3("message C { int32 n = 1; }")).serialized().unwrap();
    let text = proto3("import 'a'; message A { C c = 1; }");
    let with = |b| Schema::parse(&text, &[("c", &leaf), ("b", b), ("a", "import public 'b';")]);
    assert_eq!(
        with("import public 'c';").unwrap().decode(&[0, 10, 2, 8, 7]).unwrap(),
        r#"{"c":{"n":7}}"#
    );
    assert_error(with("import 'c';"), "'C' is not defined");
    assert_error(with("import 'a';"), "circular");
    assert_error(Schema::parse(&text, &[]), "import \"a\": no reference has this name");
}

#[test]
fn invalid_schemas_are_rejected_with_a_reason() {
    for (text, reason) in [
        (" ", "empty"),
        ("nonsense", "neither"),
        ("// c\nedition = '2023';", "editions are not supported"),
        ("message A {\n optional int32 = 1; }", "line 2:17: expected an identifier"),
        ("message A {\n optional B b = 1; }", "line 2: name 'B' is not defined"),
        ("message A { reserved 1 to 3; optional bool b = 2; }", "b uses the reserved number 2"),
        ("enum E { A = 0; B = 0; }", "allow_alias"),
        ("syntax = 'proto3'; enum E { A = 1; }", "must be 0"),
        ("enum E { A = 0; } message M { optional E e = 1 [default = B]; }", "not a value"),
        (
            "package google.protobuf; message FieldOptions { repeated bool a = 2 [packed = true]; }",
            "field 2",
        ),
    ] {
        assert_error(Schema::parse(text, &[]).and_then(|schema| schema.validate()), reason);
    }
}

#[test]
fn malformed_descriptors_are_rejected() {
    let check = |edit: fn(&mut FileDescriptorProto), reason| {
        let mut file =
            compile("message A { optional bytes b = 1; }").file_descriptor_proto().clone();
        edit(&mut file);
        assert_error(Schema::parse(&STANDARD.encode(file.encode_to_vec()), &[]), reason);
    };
    check(|f| f.syntax = Some("editions".into()), "editions are not supported");
    check(|f| f.message_type[0].name = Some("A {} message B".into()), "not an identifier");
    check(|f| f.message_type[0].field[0].default_value = Some("\", a = \"".into()), "default");
    check(|f| f.message_type[0].field[0].default_value = Some("\\777".into()), "escape");
    check(|f| f.message_type[0].field[0].oneof_index = Some(3), "oneof");
    check(|f| f.dependency.push(String::new()), "circular");
}

#[test]
fn schema_limits_hold_on_a_small_stack() {
    let option = |rest: String| {
        format!("import 'google/protobuf/descriptor.proto'; message N {{ optional N n = 1; }}
             extend google.protobuf.MessageOptions {{ optional N n = 5000; }} {} option (n){rest}; {}",
            "message A {".repeat(31), "}".repeat(31))
    };
    let value =
        |levels: usize| format!("= {{ {} {} }}", "n <".repeat(levels - 1), ">".repeat(levels - 1));
    assert_round_trips(&parse(&option(value(32))));
    for (text, reason) in [
        (option(value(20_000)), "32 levels"),
        (option(".(n)".repeat(5000) + "= {}"), "32 levels"),
        (option(".n".repeat(31) + &value(32)), "nesting"),
        ("message A {".repeat(5000), "nest"),
        (format!("package a{};", " . a".repeat(5000)), "512 bytes"),
        (
            format!(
                "message A {{ extensions {}2 to 3 [{}a=1]; }}",
                "1,".repeat(5000),
                "a=1,".repeat(5000)
            ),
            "tokens",
        ),
        (";".repeat(600_000), "tokens"),
        (format!("option (a) = {{ {} }};", "b: 1e308 ".repeat(6000)), "tokens"),
        (format!("package a{};", ".a".repeat(32)), "32 parts"),
    ] {
        assert_error(Schema::parse(&text, &[]), reason);
    }
    let long = "é".repeat(20_000) + &"a".repeat(50_000);
    assert!(parse(&format!("// {long}\n option go_package = '{long}';")).canonical.contains(&long));
    let mut files: Vec<_> =
        (0..2000).map(|n| (n.to_string(), format!("import '{}';", n + 1))).collect();
    files[1999].1.clear();
    Schema::parse(
        "import '0';",
        &files.iter().map(|(name, text)| (&**name, &**text)).collect::<Vec<_>>(),
    )
    .unwrap();
}

#[test]
fn each_rule_names_its_field() {
    let schema = |body: &str| {
        let syntax = if body.contains("required") || body.starts_with("optional") { 2 } else { 3 };
        parse(&format!(
            "syntax = 'proto{syntax}'; message M {{ {body} }} message N {{}} enum E {{ Z = 0; }}"
        ))
    };
    for case in [
        "int32 a = 1; | E b = 1; bool c = 2; | ",
        "string a = 1; bool b = 2; | repeated bytes a = 1; | ",
        "map<int32, N> a = 1; | map<int64, N> b = 1; | ",
        "bool a = 1; | oneof o { bool a = 1; bool b = 2; } | ",
        "oneof o { bool a = 1; bool b = 2; } | oneof p { bool a = 1; bool b = 2; } | ",
        "bool a = 1; optional bool b = 2; | bool a = 1; | ",
        "message I {} |  | MESSAGE_REMOVED at M.I",
        "int32 a = 1; | sint32 a = 1; | FIELD_SCALAR_KIND_CHANGED at M.a",
        "map<bool, float> a = 1; | map<bool, double> a = 1; | FIELD_SCALAR_KIND_CHANGED at M.a",
        "bytes a = 1; | N a = 1; | FIELD_KIND_CHANGED at M.a",
        "optional group G = 1 {} | G g = 1; message G {} | FIELD_KIND_CHANGED at M.g",
        "M a = 1; | N a = 1; | FIELD_NAMED_TYPE_CHANGED at M.a",
        "E a = 1; | repeated E a = 1; | FIELD_NUMERIC_LABEL_CHANGED at M.a",
        "bool a = 1; | required bool a = 1; | REQUIRED_FIELD_ADDED at M.a",
        "required bool a = 1; |  | REQUIRED_FIELD_REMOVED at M.a",
        "oneof o { N a = 1; N b = 2; } | oneof o { N a = 1; } | ONEOF_FIELD_REMOVED at M.b",
        "N a = 1; N b = 2; | oneof o { N a = 1; N b = 2; } | MULTIPLE_FIELDS_MOVED_TO_ONEOF at M.b",
        "N a=1; oneof o { N b=2; } | oneof o { N a=1; N b=2; } | FIELD_MOVED_TO_EXISTING_ONEOF at M.a",
    ] {
        let parts: Vec<_> = case.split(" | ").collect();
        let found = schema(parts[1]).incompatibilities(&schema(parts[0]));
        assert_eq!(
            found.iter().filter_map(|line| line.split(':').next()).collect::<String>(),
            parts[2],
            "{case}"
        );
    }
    assert!(
        parse("package a;").incompatibilities(&parse("package b;"))[0]
            .starts_with("PACKAGE_CHANGED")
    );
}

#[test]
fn a_change_in_a_reference_is_found() {
    let [reader, writer] = ["string", "int32"].map(|kind| {
        let import = proto3(&format!("package q; message B {{ B next = 1; {kind} n = 2; }}"));
        Schema::parse(&proto3("import 'b'; message A { map<bool, q.B> b = 1; }"), &[("b", &import)])
            .unwrap()
    });
    assert_eq!(
        reader.incompatibilities(&writer),
        [
            "FIELD_SCALAR_KIND_CHANGED at q.B.n: field 2 is string in the reader and int32 in the writer"
        ]
    );
}

#[test]
fn message_indexes_select_the_message() {
    let schema = parse(&proto3(
        "package p; message A { int32 a = 1; } message B { map<bool, bool> m = 1; message C { int32 c = 1; } }",
    ));
    assert_eq!(schema.encode(r#"{"a":5}"#, None).unwrap(), [0, 8, 5]);
    assert_eq!(schema.encode(r#"{"a":0}"#, Some("A")).unwrap(), [0]);
    for name in ["C", "B.C", ".p.B.C"] {
        assert_eq!(schema.encode(r#"{"c":5}"#, Some(name)).unwrap(), [4, 2, 0, 8, 5]);
    }
    for (indexes, field) in
        [(&[0][..], "a"), (&[2, 0], "a"), (&[], "a"), (&[4, 2, 2], "c"), (&[4, 2, 0], "c")]
    {
        assert_eq!(
            schema.decode(&[indexes, &[8, 5]].concat()).unwrap(),
            format!("{{\"{field}\":5}}")
        );
    }
    assert_error(schema.decode(&[2, 4]), "no message with index 2");
    assert_error(schema.decode(&[0, 8]), "p.A.a: the data is truncated");
    assert_error(schema.encode("{}", Some("D")), "the schema has p.A, p.B, p.B.C");
}

fn well_known() -> Schema {
    let imports = ["any", "timestamp", "duration", "struct", "wrappers", "field_mask"]
        .map(|name| format!("import 'google/protobuf/{name}.proto';"));
    parse(&proto3(&format!(
        "package google.protobuf.test; {} message M {{
           M next = 1; Any any = 2; Timestamp sent_at = 3; Duration took = 4; Struct extra = 5;
           FloatValue rate = 6; FieldMask mask = 9; oneof o {{ uint64 big = 7; bytes raw = 8; }} }}
         message L {{ repeated Value values = 1; }}",
        imports.concat()
    )))
}

#[test]
fn records_use_the_json_mapping() {
    let schema = well_known();
    let echo = |json, message| schema.decode(&schema.encode(json, Some(message)).unwrap()).unwrap();
    for json in [
        r#"{"sent_at":"2024-02-29T12:00:00.250Z","took":"-1.500s","rate":"-Infinity","raw":"/w=="}"#,
        r#"{"extra":{"a":[null,1.5,"\n",{"b":true},[]]},"rate":0.1,"big":"18446744073709551615"}"#,
        r#"{"any":{"@type":"x/google.protobuf.test.M","any":{"@type":"x/Other","@bytes":"CAE="}}}"#,
        r#"{"any":{"@type":"x/google.protobuf.Int64Value","value":"7"},"rate":"NaN"}"#,
        r#"{"sent_at":{"seconds":"9223372036854775807","nanos":2147483647},"rate":-0.0}"#,
        r#"{"next":{"mask":"aB,c.d"},"mask":{"paths":["a",""]}}"#,
        r#"{"took":{"seconds":"-9223372036854775808","nanos":-2147483648}}"#,
        r#"{"sent_at":{"seconds":"0","nanos":-1},"took":{"seconds":"1","nanos":-1}}"#,
    ] {
        assert_eq!(echo(json, "M"), json);
    }
    assert_eq!(echo(r#"{"big":1e3,"sentAt":null}"#, "M"), r#"{"big":"1000"}"#);
    assert_eq!(echo(r#"{"values":null}"#, "L"), r#"{"values":[]}"#);
    assert_error(schema.encode(r#"{"big":-1}"#, None), "M.big: expected uint64, found -1");
    assert_error(schema.encode(r#"{"big":1,"raw":""}"#, None), "oneof o is already set");
    assert_error(schema.encode(r#"{"typo":1}"#, None), "unknown field \"typo\"");
    assert_error(schema.encode(r#"{"took":"-9223372036854775808.5s"}"#, None), "M.took");

    let schema = parse(EVERYTHING);
    let json =
        r#"{"line":[{"sku":""}],"states":["NEW",5],"notes":{},"[shop.v1.Order.extra]":{"n":1}}"#;
    assert_eq!(schema.decode(&schema.encode(json, Some("Order")).unwrap()).unwrap(), json);
    assert_error(schema.encode(r#"{"line":[{}]}"#, Some("Order")), "Line.sku: the required field");
}

#[test]
fn record_limits_hold_on_a_small_stack() {
    let schema = well_known();
    let nested = |levels: usize| {
        format!("{}{{}}{}", r#"{"next":"#.repeat(levels - 1), "}".repeat(levels - 1))
    };
    assert_eq!(schema.decode(&schema.encode(&nested(100), None).unwrap()).unwrap(), nested(100));
    assert_error(schema.encode(&nested(101), None), "nesting");
    let field = |number, content: Vec<u8>| {
        let mut out = Vec::new();
        bytes::encode(number, &content, &mut out);
        out
    };
    let decode = |schema: &Schema, message: Vec<u8>| schema.decode(&[vec![0], message].concat());
    let wrap = |inner, _| {
        field(2, [field(1, b"x/google.protobuf.test.M".into()), field(2, inner)].concat())
    };
    assert_error(decode(&schema, (0..2000).fold(Vec::new(), wrap)), "nesting");
    assert_error(decode(&schema, vec![15 << 3 | 3; 10_000]), "nesting");
    assert_error(
        decode(&parse("message A { repeated bool b = 1; }"), field(1, vec![0; 3 << 20])),
        "values",
    );
}
