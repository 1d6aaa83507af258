//! The two JSON forms of a record: that of `format=json`, and the line of a saved file.

use kelda_client::encoding::{Encoding, message_indexes};
use kelda_client::filter::json_tokens;
use kelda_serdes::Format;
use serde_json::{Value, json};

use crate::content::{self, Content};
use crate::decoder::{Decoded, Side};
use crate::marks::Mark;
use crate::search::Hit;

/// A record as the page shows it: cut to the page's limits, and decoded.
pub(crate) fn shown(hit: &Hit, mark: Option<Mark>) -> Value {
    let headers = hit.headers.iter().map(|(name, value)| {
        json!({"key": content::to_json(Some(name)), "value": content::to_json(value.as_ref())})
    });
    let mut record = json!({
        "partition": hit.partition,
        "offset": hit.offset,
        "timestamp": hit.timestamp,
        "key": content::to_json(hit.key.as_ref().map(|it| &it.raw)),
        "value": content::to_json(hit.value.as_ref().map(|it| &it.raw)),
        "headers": headers.collect::<Vec<_>>(),
    });
    if hit.header_count > hit.headers.len() {
        record["header_count"] = hit.header_count.into();
    }
    if let Some(mark) = mark {
        record["transaction"] = mark.name().into();
    }
    for (side, part) in Side::BOTH.into_iter().zip([&hit.key, &hit.value]) {
        if let Some(Decoded { id, json, .. }) = part.as_ref().and_then(|it| it.decoded.as_ref()) {
            record["decoded"][side.name()] = match json {
                Ok((kind, text)) => {
                    let text = content::to_json(Some(text));
                    json!({"schema_id": id, "format": kind, "json": text})
                }
                Err(reason) => json!({"schema_id": id, "error": reason}),
            };
        }
    }
    record
}

/// A whole record as a line of `kelda consume --json`, with the parts that the search has decoded.
pub(crate) fn exported(topic: &str, hit: &Hit) -> String {
    let mut record = json!({"topic": topic, "partition": hit.partition, "offset": hit.offset});
    if hit.timestamp >= 0 {
        record["ts"] = hit.timestamp.into();
    }
    // A `Value` would sort the fields of decoded JSON and round its numbers.
    let mut embedded = String::new();
    for (name, part) in [("key", &hit.key), ("payload", &hit.value)] {
        let mut set = |suffix: &str, value: Value| record[format!("{name}{suffix}")] = value;
        let decoded = part.as_ref().and_then(|it| Some((it, it.decoded.as_ref()?)));
        match decoded.map(|(part, it)| (part, it, &it.json)) {
            Some((part, decoded, Ok((kind, content)))) => {
                let text = String::from_utf8_lossy(content.whole().unwrap_or_default());
                let encoding = Encoding::from_name(kind).filter(|_| decoded.is_plain);
                let encoding = encoding.unwrap_or(Encoding::Schema);
                set("_format", encoding.name().into());
                if let Some(id) = decoded.id {
                    set("_schema_id", id.into());
                }
                if kind == Format::Protobuf.name() {
                    let data = part.joined.as_deref().or_else(|| part.raw.whole());
                    set("_message_indexes", json!(data.and_then(message_indexes)));
                }
                if encoding.is_json() {
                    embedded.extend([",\"", name, "\":"].into_iter().chain(json_tokens(&text)));
                } else {
                    set("", text.into());
                }
                continue;
            }
            Some((_, _, Err(reason))) => set("_error", json!(reason)),
            None => {}
        }
        let (suffix, mut texts) = texts(&[part.as_ref().map(|it| &it.raw)]);
        set(suffix, texts.pop().into());
    }
    if !hit.headers.is_empty() {
        let parts = hit.headers.iter().flat_map(|(name, value)| [Some(name), value.as_ref()]);
        let (suffix, texts) = texts(&Vec::from_iter(parts));
        record[format!("headers{suffix}")] = texts.into();
    }
    let mut line = record.to_string();
    line.insert_str(line.len() - 1, &embedded);
    line
}

/// The suffix of the field's name, and the parts: in base64 if one of them is binary.
fn texts(parts: &[Option<&Content>]) -> (&'static str, Vec<Value>) {
    let is_text = parts.iter().flatten().all(|it| it.text().is_some());
    let (suffix, encoding) =
        if is_text { ("", Encoding::Text) } else { ("_base64", Encoding::Base64) };
    let print = |part: &Content| {
        let bytes = part.whole().expect("an exact search cuts nothing");
        encoding.print(bytes).expect("any bytes have a text and a base64 form")
    };
    (suffix, parts.iter().map(|part| part.map(print).into()).collect())
}
