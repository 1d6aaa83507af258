//! What the comparison with Java in `integration/tests/schemas/avro.rs` does not cover: messages,
//! references, the readable JSON and the limits. JSON is written with single quotes.

use super::Schema;

fn quoted(text: &str) -> String {
    text.replace('\'', "\"")
}

fn parse(text: &str) -> Schema {
    Schema::parse(&quoted(text), &[]).unwrap()
}

fn record(name: &str, fields: &str) -> String {
    format!("{{'type':'record','name':'{name}','fields':[{fields}]}}")
}

fn field(kind: &str) -> String {
    record("R", &format!("{{'name':'a','type':{kind}}}"))
}

#[track_caller]
fn assert_error<T: std::fmt::Debug>(result: Result<T, crate::Error>, expected: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}

const DECIMAL: &str = "{'type':'bytes','logicalType':'decimal','precision':20,'scale':2}";
const TIMESTAMP: &str = "{'type':'long','logicalType':'timestamp-millis'}";
const DATE: &str = "{'type':'int','logicalType':'date'}";

#[test]
fn only_normalisation_sorts_properties_and_aliases() {
    let schema = parse(
        "/* x */ {'z':'\\'//', // y\n 'aliases':['n.B','A'],'b':{'y':1,'x':1e10},'size':1,'name':'n.F','type':'fixed'}",
    );
    let start = "{'type':'fixed','name':'F','namespace':'n','size':1";
    assert_eq!(
        schema.canonical(),
        quoted(&format!("{start},'z':'\\'//','b':{{'y':1,'x':1.0E10}},'aliases':['B','A']}}"))
    );
    assert_eq!(
        schema.normalized(),
        quoted(&format!("{start},'b':{{'x':1.0E10,'y':1}},'z':'\\'//','aliases':['A','B']}}"))
    );
}

#[test]
fn references_are_printed_by_name_and_may_repeat_a_definition() {
    let import = |name, size| {
        quoted(&record(
            name,
            &format!("{{'name':'f','type':{{'type':'fixed','name':'F','size':{size}}}}}"),
        ))
    };
    let text = quoted("['n.A','n.B','n.F']");
    let with =
        |size| Schema::parse(&text, &[("a", &import("n.A", 1)), ("b", &import("n.B", size))]);
    assert_eq!(with(1).unwrap().canonical(), text);
    assert_eq!(with(1).unwrap().decode(b"\x02x").unwrap(), quoted("{'n.B':{'f':'x'}}"));
    assert_error(with(2), "reference b: field f: the type n.F has two different definitions");
}

#[test]
fn a_definition_moves_to_its_first_use() {
    let later = record("L", "");
    assert_eq!(
        parse(&format!("[{},{later}]", field("'L'"))).canonical(),
        quoted(&format!("[{},'L']", field(&later)))
    );
}

#[test]
fn malformed_schemas_are_rejected() {
    for (kind, expected) in [
        ("'strng'", "\"strng\" is not defined"),
        ("null", "field a: a type must be"),
        ("['int','int']", "field a: the union contains int twice"),
        ("[['int']]", "cannot directly contain"),
        ("{'type':'array'}", "field a: the attribute \"items\" is missing"),
        ("{'type':'fixed','name':'F','size':-1}", "\"size\" must be"),
        ("{'type':'fixed','name':'int','size':1}", "cannot be redefined"),
        ("{'type':'enum','name':'E','symbols':['A','A']}", "A twice"),
        ("{'type':'enum','name':'E','symbols':['A'],'default':'B'}", "not one of its symbols"),
        ("'int'},{'name':'a','type':'int'", "two fields"),
        ("'int','order':'up'", "\"order\" must be"),
        ("'int' /*", "invalid JSON"),
        (&record(&"n".repeat(1025), ""), "limit of 1024 bytes"),
    ] {
        assert_error(Schema::parse(&quoted(&field(kind)), &[]), expected);
    }
}

#[test]
fn bad_names_and_defaults_parse_but_do_not_validate() {
    for (kind, expected) in [
        ("'string','default':null", "record R: field a: the default null is not a valid string"),
        ("'int','default':2147483648", "not a valid int"),
        ("'R','default':{}", "not a valid record R"),
        ("{'type':'enum','name':'E','symbols':['1']}", "enum E: the name \"1\""),
        (&record("a-b", ""), "the name \"a-b\""),
    ] {
        assert_error(parse(&field(kind)).validate(), expected);
    }
    for kind in ["['null','int'],'default':1", "'float','default':'NaN'"] {
        parse(&field(kind)).validate().unwrap();
    }
    for name in ["my-db.Size", "Größe"] {
        let schema = parse(&field(&record(name, "")));
        assert_error(schema.validate(), "must consist of ASCII letters");
        schema.validate_with(false).unwrap();
    }
}

#[test]
fn an_incompatibility_names_the_rule_and_the_field() {
    let items = |fields| format!("['null',{{'type':'array','items':{}}}]", record("I", fields));
    let symbols = |symbols| format!("{{'type':'enum','name':'E','symbols':[{symbols}]}}");
    for (reader, writer, expected) in [
        ("'int'", "'long'", "TYPE_MISMATCH at R.a: the reader's int cannot read the writer's long"),
        (
            "['null','int']",
            "'bytes'",
            "MISSING_UNION_BRANCH at R.a: the reader's union [null, int]",
        ),
        (
            &items("{'name':'b','type':['null']}"),
            &items(""),
            "READER_FIELD_MISSING_DEFAULT_VALUE at R.a[].b:",
        ),
        (&symbols("'A'"), &symbols("'A','B','C'"), "lacks the writer's B, C"),
        (&record("X", ""), &record("Y", ""), "NAME_MISMATCH at R.a:"),
        (
            "'int','aliases':['b']",
            "'int'},{'name':'b','type':'int'",
            "AMBIGUOUS_FIELD_ALIAS at R.a:",
        ),
    ] {
        let found = parse(&field(reader)).incompatibilities(&parse(&field(writer)));
        assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
    }
}

/// Java accepts this pair: it remembers `C` as compatible from its failed attempt to read `B` as
/// `A`.
#[test]
fn a_failed_union_branch_does_not_hide_a_recursive_mismatch() {
    let cycle = |name| {
        let inner = record("C", &format!("{{'name':'x','type':['null','{name}']}}"));
        record(name, &format!("{{'name':'c','type':{inner}}}"))
    };
    let root = |kind| parse(&field(&format!("{kind}}},{{'name':'b','type':'C'")));
    let reader = root(format!("[{},{}]", cycle("A"), record("B", "")));
    let found = reader.incompatibilities(&root(cycle("B")));
    assert!(found[0].starts_with("MISSING_UNION_BRANCH at R.b.x:"), "{found:?}");
}

#[test]
fn decoded_json_is_readable_and_restores_the_value() {
    let map = "['string',{'type':'map','values':'string'}]";
    for (schema, input, decoded) in [
        ("['null','string']", "{'string':'x'}", "'x'"),
        ("['int','long']", "1", "{'int':1}"),
        ("['int','long']", "{'long':1}", "{'long':1}"),
        ("['float','double']", "0.1", "{'double':0.1}"),
        ("['bytes','string']", "'é'", "{'string':'é'}"),
        ("['null','float']", "'NaN'", "'NaN'"),
        ("['float','string']", "'NaN'", "'NaN'"),
        ("['float','string']", "{'float':'NaN'}", "{'float':'NaN'}"),
        (map, "{'k':'x'}", "{'k':'x'}"),
        (map, "{'string':'x'}", "'x'"),
        (map, "{'map':'x'}", "{'map':{'map':'x'}}"),
        (DECIMAL, "-0.5", "'-0.50'"),
        (DECIMAL, "7", "'7.00'"),
        (DATE, "2932896", "'9999-12-31'"),
        (DATE, "2932897", "2932897"),
        (TIMESTAMP, "'2026-01-31T12:00:00+02:00'", "'2026-01-31T10:00:00.000Z'"),
        (TIMESTAMP, "253402300799999", "'9999-12-31T23:59:59.999Z'"),
        (TIMESTAMP, "-9223372036854775808", "-9223372036854775808"),
        (&format!("['null',{TIMESTAMP}]"), "-1", "'1969-12-31T23:59:59.999Z'"),
        (&field(&format!("{DECIMAL},'default':'1'")), "{}", "{'a':'0.49'}"),
        (&field("['float','int'],'default':1"), "{}", "{'a':{'float':1.0}}"),
    ] {
        let schema = parse(schema);
        let bytes = schema.encode(&quoted(input), None).unwrap();
        assert_eq!(schema.decode(&bytes).unwrap(), quoted(decoded));
        assert_eq!(schema.encode(&quoted(decoded), None).unwrap(), bytes);
    }
}

#[test]
fn encoding_names_the_field_and_never_drops_input() {
    for (kind, value, expected) in [
        ("'int'", "1,'b':2", "field b: record R has no such field"),
        ("['null','R']", "{}", "field a.a: the field is missing"),
        ("['null','int']", "'x'", "field a: expected union [null, int], found a string"),
        ("{'type':'array','items':'int'}", "[1,1.5]", "field a[1]: 1.5 is not a valid int"),
        ("'float'", "1e39", "not a valid float"),
        ("'bytes'", "'€'", "\\u00ff"),
        (DECIMAL, "1.005", "does not fit precision 20 and scale 2"),
        (DECIMAL, "12345678901234567.89", "as a string"),
        (DATE, "'2026-01-31T10:00'", "like \"2026-01-31\""),
        (TIMESTAMP, "'2026-01-31T10:00:00.0001Z'", "more fractional digits"),
        (&TIMESTAMP.replace("times", "local-times"), "'2026-01-31T10:00+02:00'", "expected"),
    ] {
        assert_error(
            parse(&field(kind)).encode(&quoted(&format!("{{'a':{value}}}")), None),
            expected,
        );
    }
}

#[test]
fn damaged_data_is_rejected() {
    for (kind, payload, expected) in [
        ("'string'", &b"\x7ex"[..], "field a: the data is truncated"),
        ("'string'", b"\x01", "negative"),
        ("'string'", b"\x02\xff", "UTF-8"),
        ("'long'", &[0xff; 11], "64 bits"),
        ("'int'", b"\x02\x02", "after 1 of 2 bytes"),
        ("['null']", b"\x02", "index 1 is out of range"),
        ("'R'", b"", "limit of 127 levels"),
        ("{'type':'array','items':'null'}", b"\xfe\xff\xff\xff\xff\x7f", "limit of 1048576 bytes"),
    ] {
        assert_error(parse(&field(kind)).decode(payload), expected);
    }
}

/// The records `T0` to `T{length}`, each of which contains the previous one twice.
fn chain(length: usize, leaf: &str) -> Vec<String> {
    let link = |name, at: usize| format!("{{'name':'{name}','type':'T{}','default':{{}}}}", at - 1);
    let links =
        (1..=length).map(|at| record(&format!("T{at}"), &[link("a", at), link("b", at)].join(",")));
    std::iter::once(record("T0", leaf)).chain(links).collect()
}

fn end_of_chain(length: usize, leaf: &str) -> Schema {
    let import = quoted(&format!("[{}]", chain(length, leaf).join(",")));
    Schema::parse(&format!("\"T{length}\""), &[("chain", &import)]).unwrap()
}

#[test]
fn long_chains_and_deep_nesting_do_not_overflow_the_stack() {
    let (old, new) = (end_of_chain(5000, ""), end_of_chain(5000, "{'name':'x','type':'int'}"));
    assert!(old.incompatibilities(&new).is_empty());
    assert_eq!(new.incompatibilities(&old).len(), 1);
    assert_error(old.encode("{}", None), "127 levels");

    let forward: Vec<_> = chain(2000, "").into_iter().rev().collect();
    assert_error(Schema::parse(&quoted(&format!("[{}]", forward.join(","))), &[]), "127 levels");

    let nested = format!("{}'int'{}", "{'type':'array','items':".repeat(127), "}".repeat(127));
    assert_eq!(parse(&nested).canonical(), quoted(&nested));
    let list = parse(&field("['null','R']"));
    let payload = [vec![2; 126], vec![0]].concat();
    assert_eq!(list.encode(&list.decode(&payload).unwrap(), None).unwrap(), payload);
}

#[test]
fn exponential_and_quadratic_work_is_refused() {
    assert_error(end_of_chain(60, "").decode(&[]), "limit");
    assert_error(end_of_chain(60, "").encode("{}", None), "complexity limit");
    assert_error(parse(&format!("[{}]", chain(60, "").join(","))).validate(), "complexity limit");

    let twins = parse(&field(&format!("['R',{}]", record("S", "{'name':'a','type':['R','S']}"))));
    let value = format!("{}1{}", "{\"a\":".repeat(60), "}".repeat(60));
    assert_error(twins.encode(&value, None), "complexity limit");

    let namesakes: Vec<_> = (0..600).map(|at| record(&format!("n{at}.R"), "")).collect();
    let namesakes = parse(&format!("[{}]", namesakes.join(",")));
    assert!(namesakes.incompatibilities(&namesakes)[0].starts_with("SCHEMA_TOO_COMPLEX"));
}
