//! Conditions on the fields of each schema format.

use std::sync::Arc;

use kelda_serdes::{Format, Schema};
use protocol_compat::ids::{Offset, Timestamp};

use super::*;

const AVRO: &str = r#"{"type":"record","name":"R","fields":[
    {"name":"at","type":{"type":"long","logicalType":"timestamp-micros"}},
    {"name":"day","type":{"type":"int","logicalType":"date"}},
    {"name":"time","type":{"type":"int","logicalType":"time-millis"}},
    {"name":"sum","type":{"type":"bytes","logicalType":"decimal","precision":20,"scale":2}},
    {"name":"zip","type":"string"},
    {"name":"note","type":["null","string"],"default":null},
    {"name":"next","type":["null",{"type":"record","name":"N","fields":[{"name":"n","type":"int"}]}],"default":null}
]}"#;
const PROTOBUF: &str = "syntax = 'proto3';
    import 'google/protobuf/timestamp.proto'; import 'google/type/date.proto';
    import 'google/type/timeofday.proto'; import 'confluent/type/decimal.proto';
    message R {
      google.protobuf.Timestamp at = 1; google.type.Date day = 2; google.type.TimeOfDay time = 3;
      confluent.type.Decimal sum = 4; string zip = 5; optional string note = 6; N next = 7;
    }
    message N { int32 n = 1; }";
const JSON: &str = r##"{"type":"object","properties":{
    "at":{"allOf":[{"type":"string"},{"$ref":"#/definitions/at"}]},
    "day":{"type":"string","format":"date"}, "time":{"type":"string","format":"time"},
    "sum":{"type":"number"}, "zip":{"type":"string"}, "note":{"type":"string"},
    "next":{"type":"object","properties":{"n":{"type":"integer"}}}
},"definitions":{"at":{"format":"date-time"}}}"##;

fn parse(format: Format, text: &str) -> Arc<Schema> {
    Arc::new(Schema::parse(format, text, &[]).unwrap())
}

/// The indexes of the matching records, followed by the doubt; or the refusal.
fn select(records: &[(&Arc<Schema>, Vec<u8>)], conditions: &str) -> String {
    select_for(None, records, conditions)
}

fn select_for(
    reader: Option<&Arc<Schema>>,
    records: &[(&Arc<Schema>, Vec<u8>)],
    conditions: &str,
) -> String {
    let filter = match Filter::new("", conditions) {
        Ok(filter) => filter,
        Err(refusal) => return refusal,
    };
    let (offset, timestamp) = (Offset(0), Timestamp(0));
    let record =
        Record { offset, timestamp, sequence: None, key: None, value: None, headers: Vec::new() };
    let mut found = String::new();
    for (index, (schema, payload)) in records.iter().enumerate() {
        let read = |_| {
            let datum = schema.decode_within(payload, usize::MAX).unwrap();
            let (schema, reader) = (Arc::clone(schema), reader.cloned());
            let record_type = RecordType { schema, root: datum.root, reader };
            Reading::Text(datum.json.into(), Some(record_type))
        };
        found.extend(filter.matches(&record, read).then(|| index.to_string()));
    }
    filter.check().map_or_else(|refusal| refusal, |()| found + &filter.doubt().unwrap_or_default())
}

/// An expectation that starts with a backtick is a part of a message.
#[track_caller]
fn assert_selects(format: Format, schema: &str, records: &[&str], cases: &[(&str, &str)]) {
    let schema = parse(format, schema);
    let records =
        Vec::from_iter(records.iter().map(|it| (&schema, schema.encode(it, None).unwrap())));
    for (conditions, expected) in cases {
        let found = select(&records, conditions);
        let is_right =
            if expected.starts_with('`') { found.contains(expected) } else { found == *expected };
        assert!(is_right, "{format:?}: {conditions} gave {found}");
    }
}

#[test]
fn every_format_selects_the_same_records() {
    let avro = [
        r#"{"at":"1969-07-20T20:17:00Z","day":"1969-07-20","time":"09:00:00","sum":"9.50","zip":"01234"}"#,
        r#"{"at":"2027-01-08T09:00:00Z","day":"2027-01-08","time":"10:00:00","sum":"12345678901234567.88","zip":"1234","note":"a","next":{"n":1}}"#,
        r#"{"at":"2027-01-08T09:00:00.000001Z","day":"9999-12-31","time":"10:00:00.5","sum":"12345678901234567.89","zip":"true","note":"b","next":{"n":2}}"#,
    ];
    let protobuf = [
        r#"{"at":"1969-07-20T20:17:00Z","day":{"year":1969,"month":7,"day":20},"time":{"hours":9},"sum":{"value":"Xw==","scale":1},"zip":"01234"}"#,
        r#"{"at":"2027-01-08T09:00:00Z","day":{"year":2027,"month":1,"day":8},"time":{"hours":10},"sum":{"value":"ESIQ9H3pgRQ=","scale":2},"zip":"1234","note":"a","next":{"n":1}}"#,
        r#"{"at":"2027-01-08T09:00:00.000001Z","day":{"year":9999,"month":12,"day":31},"time":{"hours":10,"nanos":500000000},"sum":{"value":"ESIQ9H3pgRU=","scale":2},"zip":"true","note":"b","next":{"n":2}}"#,
    ];
    let json = [
        r#"{"at":"1969-07-20T15:17:00-05:00","day":"1969-07-20","time":"11:00:00+02:00","sum":9.5,"zip":"01234"}"#,
        r#"{"at":"2027-01-08T10:00:00+01:00","day":"2027-01-08","time":"10:00:00Z","sum":12345678901234567.88,"zip":"1234","note":"a","next":{"n":1}}"#,
        r#"{"at":"2027-01-08T09:00:00.000001Z","day":"9999-12-31","time":"10:00:00.5Z","sum":12345678901234567.89,"zip":"true","note":"b","next":{"n":2}}"#,
    ];
    let cases = [
        (r#"value.at >= "2027-01-08 09:00""#, "12"),
        ("value.at = 2027-01-08T10:00+01:00", "1"),
        ("value.at > 1799398800000", "2"),
        ("value.at >= 2027-01-08T09:00:00.000001Z", "2"),
        ("value.at < 1969-12-31 and value.at > 1969-01-01", "0"),
        ("value.at < 20y and value.day < 7300d", "0"),
        ("value.at > 1799398800", "`value.at` is a timestamp: 1799398800 is ambiguous"),
        ("value.at > yesterday", "`value.at` is a timestamp: expected a time"),
        ("value.at = 2027-01-08", "`value.at` is a timestamp: add the time"),
        ("value.day = 2027-1-8", "1"),
        ("value.day >= 9999-12-31", "2"),
        ("value.day > 2027-01-08T09:00", "`value.day` is a date"),
        ("value.day > 01/02/2027", "`value.day` is a date: 01/02/2027 is ambiguous"),
        ("value.time > 9:30", "12"),
        ("value.time = 10:00", "1"),
        ("value.time > 10", "`value.time` is a time of day"),
        ("value.sum = 12345678901234567.89", "2"),
        (r#"value.sum < "10""#, "0"),
        ("value.sum > 10EUR", "`value.sum` is a number"),
        ("value.zip = 01234", "0"),
        ("value.zip = true", "2"),
        ("value.note = null", "0"),
        ("value.note != null", "12"),
        ("value.note != a", "02"),
        ("value.note < b", "1"),
        ("value.next.n != 1", "02"),
        ("value.next.n = null", "0"),
        ("value.next = 1", "`value.next` is an object"),
        ("value.nxet.n = 1", "`value.nxet.n`."),
        ("value contains 1969", "0"),
    ];
    assert_selects(Format::Avro, AVRO, &avro, &cases);
    assert_selects(Format::Protobuf, PROTOBUF, &protobuf, &cases);
    assert_selects(Format::Json, JSON, &json, &cases);
}

#[test]
fn avro_has_unions_enums_and_local_times() {
    let schema = r#"{"type":"record","name":"R","fields":[
        {"name":"x","type":["long","double",{"type":"record","name":"A","fields":[{"name":"n","type":"int"}]},{"type":"map","values":"int"}]},
        {"name":"e","type":{"type":"array","items":{"type":"enum","name":"E","symbols":["NEW","PAID"]}}},
        {"name":"at","type":{"type":"long","logicalType":"local-timestamp-millis"}},
        {"name":"id","type":{"type":"string","logicalType":"uuid"},"default":""}
    ]}"#;
    let records = [
        r#"{"x":{"long":2},"e":["NEW"],"at":"2027-01-08T09:00:00","id":"0000000a-0000-0000-0000-000000000000"}"#,
        r#"{"x":{"double":"Infinity"},"e":["NEW","PAID"],"at":9223372036854775807}"#,
        r#"{"x":{"A":{"n":3}},"e":[],"at":0}"#,
    ];
    let cases = [
        ("value.x = 2", "0"),
        ("value.x != 2", "12"),
        ("value.x > 1e30", "1"),
        ("value.x.n = 3 and value.x.A.n = 3", "2"),
        ("value.e = PAID", "1"),
        ("value.e[1] = null", "02"),
        ("value.e = paid", "`value.e` has no symbol"),
        ("value.e > NEW", "`value.e` is an enum"),
        ("value.at >= 2027-01-08T09:00", "01"),
        ("value.at >= 2027-01-08T09:00Z", "`value.at` is a timestamp without a time zone"),
        ("value.id = 0000000A-0000-0000-0000-000000000000", "0"),
    ];
    assert_selects(Format::Avro, schema, &records, &cases);
}

#[test]
fn protobuf_has_durations_wrappers_and_untyped_content() {
    let schema = "syntax = 'proto3';
        import 'google/protobuf/duration.proto'; import 'google/protobuf/wrappers.proto';
        import 'google/protobuf/struct.proto'; import 'google/type/decimal.proto';
        message R {
          map<string, google.protobuf.Duration> took = 1; google.protobuf.BoolValue ok = 2;
          google.protobuf.Struct more = 3; google.type.Decimal sum = 4; int64 n = 5;
        }";
    let records = [
        r#"{"took":{"a":"9.5s"},"ok":false,"more":{"at":"2027-01-08T09:30:00+01:00"},"sum":{"value":"2.50"}}"#,
        r#"{"took":{"a":"100s"},"more":{"at":"2027-01-08T09:30:00Z"},"n":"10"}"#,
    ];
    let cases = [
        ("value.took.a > 1min", "1"),
        ("value.took.a > 60", "`value.took.a` is a duration"),
        ("value.ok != false", "1"),
        ("value.ok = 0", "`value.ok` is a boolean"),
        (r#"value.more.at > "2027-01-08 09:00""#, "1"),
        ("value.sum = 2.5", "0"),
        (r#"value.n > "9""#, "1"),
        ("value.n = 0", "0"),
    ];
    assert_selects(Format::Protobuf, schema, &records, &cases);
}

#[test]
fn each_record_is_read_with_its_own_type() {
    let schema = parse(
        Format::Protobuf,
        "syntax = 'proto3'; message A { string n = 1; } message B { int32 n = 1; int32 m = 2; }",
    );
    let records = [("A", r#"{"n":"07"}"#), ("B", r#"{"n":7,"m":1}"#), ("A", r#"{"n":"7"}"#)];
    let records = records.map(|(name, json)| (&schema, schema.encode(json, Some(name)).unwrap()));
    assert_eq!(select(&records, "value.n = 7"), "12");
    assert_eq!(select(&records, "value.m = null"), "02");
}

#[test]
fn a_field_that_the_reader_renames_has_the_writers_value() {
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"OUTER","aliases":["a"],"type":
        {"type":"record","name":"I","fields":[{"name":"INNER","aliases":["b"],"type":"int","default":7}]}}]}"#;
    let [old, new] = [("a", "b"), ("order", "cents")]
        .map(|it| parse(Format::Avro, &schema.replace("OUTER", it.0).replace("INNER", it.1)));
    let records = [(&old, r#"{"a":{"b":1}}"#), (&new, r#"{"order":{"cents":2}}"#)];
    let records = records.map(|(schema, json)| (schema, schema.encode(json, None).unwrap()));
    for (conditions, expected) in [
        ("value.order.cents > 0", "01"),
        ("value.order.cents = 1", "0"),
        ("value.order.cents = 7", ""),
        ("value.order.cents = null", ""),
    ] {
        assert_eq!(select_for(Some(&new), &records, conditions), expected, "{conditions}");
    }
}

#[test]
fn a_field_that_the_reader_adds_has_its_default() {
    let old = r#"{"type":"record","name":"R","fields":[{"name":"u","type":{"type":"array","items":[
        {"type":"record","name":"A","fields":[{"name":"a","type":"int"}IN_A]},
        {"type":"record","name":"B","fields":[{"name":"b","type":"int"}]}]}}IN_R]}"#;
    let in_root = r#",{"name":"unit","type":"string","default":"EUR"},
        {"name":"day","type":{"type":"int","logicalType":"date"},"default":1},
        {"name":"first","type":"A","default":{"a":8}}"#;
    let new = old.replace("IN_A", r#",{"name":"n","type":"int","default":3}"#);
    let [old, new] = [old.replace("IN_A", "").replace("IN_R", ""), new.replace("IN_R", in_root)]
        .map(|it| parse(Format::Avro, &it));
    let records = [
        (&old, r#"{"u":[{"A":{"a":1}}]}"#),
        (&old, r#"{"u":[{"B":{"b":1}}]}"#),
        (&new, r#"{"u":[{"A":{"a":1,"n":4}}],"unit":"USD","day":"2027-01-08"}"#),
    ];
    let records = records.map(|(schema, json)| (schema, schema.encode(json, None).unwrap()));
    for (conditions, expected) in [
        ("value.unit = EUR", "01"),
        ("value.unit != EUR", "2"),
        ("value.unit = null", ""),
        ("value.day < 2000-01-01", "01"),
        ("value.first.a = 8 and value.first.n = 3", "012"),
        ("value.u.n = 3", "0"),
        ("value.u[0].n = null", "1"),
    ] {
        assert_eq!(select_for(Some(&new), &records, conditions), expected, "{conditions}");
    }
}

#[test]
fn a_record_of_the_fallback_schema_has_that_schemas_types() {
    let text = r#"{"type":"record","name":"R","fields":[{"name":"n","type":"T"}]}"#;
    let [own, other] = ["double", "string"]
        .map(|it| Schema::parse(Format::Avro, &text.replace('T', it), &[]).unwrap());
    let payload = other.encode(r#"{"n":"07"}"#, None).unwrap();
    let schema = Arc::new(own.or_else(other));
    let records = [(&schema, payload)];
    assert_eq!(["value.n = 07", "value.n = 7"].map(|it| select(&records, it)), ["0", ""]);
}

#[test]
fn json_may_depart_from_its_schema() {
    let schema = parse(Format::Json, JSON);
    let records = [r#"{"at":1799398800000,"extra":5}"#, "{}"].map(|it| (&schema, it.into()));
    assert_eq!(select(&records, "value.extra > 1"), "0");
    assert!(select(&records, "value.extra > 2h").contains("`value.extra` is a number"));
    assert!(select(&records, "value.at > 2027-01-01").starts_with("The filter skipped records"));
}

#[test]
fn an_operand_that_would_be_text_by_mistake_is_refused() {
    for operand in ["= 1,000", "> 9,5", "= “a”", "> null"] {
        assert!(Filter::new("", &format!("value.n {operand}")).is_err(), "{operand}");
    }
    assert!(Filter::new("", r#"value.n = "1,000" or key = a,b"#).is_ok());
}
