//! Formats a distinguished name as Java's `X500Principal.getName()` does (RFC 2253).

use std::fmt::Write;

use x509_parser::asn1_rs::{Any, Class, Tag, ToDer};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The attributes that have a keyword. Any other is written as its OID and a hexadecimal value.
pub(crate) const KEYWORDS: [(&str, &str); 9] = [
    ("CN", "2.5.4.3"),
    ("C", "2.5.4.6"),
    ("L", "2.5.4.7"),
    ("ST", "2.5.4.8"),
    ("STREET", "2.5.4.9"),
    ("O", "2.5.4.10"),
    ("OU", "2.5.4.11"),
    ("UID", "0.9.2342.19200300.100.1.1"),
    ("DC", "0.9.2342.19200300.100.1.25"),
];

pub(crate) fn rfc2253(name: &X509Name<'_>) -> String {
    let parts = name.iter().map(|rdn| rdn.iter().map(attribute).collect::<Vec<_>>().join("+"));
    let mut parts: Vec<_> = parts.collect();
    parts.reverse();
    parts.join(",")
}

/// The most specific common name.
pub(crate) fn common_name(name: &X509Name<'_>) -> Option<String> {
    text(name.iter_common_name().last()?.attr_value())
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type().to_id_string();
    let keyword = KEYWORDS.iter().find(|(_, known)| *known == oid).map(|(keyword, _)| *keyword);
    let value = attribute.attr_value();
    match (keyword, text(value)) {
        (Some(keyword), Some(text)) => format!("{keyword}={}", escape(&text)),
        _ => {
            let encoded = value.to_der_vec().unwrap_or_default();
            format!("{}=#{}", keyword.unwrap_or(&oid), hex(&encoded))
        }
    }
}

fn text(value: &Any<'_>) -> Option<String> {
    if value.class() != Class::Universal {
        return None;
    }
    match value.tag() {
        Tag::Utf8String => Some(String::from_utf8_lossy(value.data).into_owned()),
        Tag::PrintableString | Tag::T61String | Tag::Ia5String | Tag::GeneralString => {
            Some(value.data.iter().copied().map(char::from).collect())
        }
        Tag::BmpString => {
            let (units, []) = value.data.as_chunks::<2>() else { return None };
            let units: Vec<_> = units.iter().copied().map(u16::from_be_bytes).collect();
            Some(String::from_utf16_lossy(&units))
        }
        _ => None,
    }
}

fn escape(value: &str) -> String {
    const BLANK: [char; 2] = [' ', '\r'];
    let inner =
        value.len() - value.trim_start_matches(BLANK).len()..value.trim_end_matches(BLANK).len();
    let mut escaped = String::with_capacity(value.len());
    for (at, c) in value.char_indices() {
        if c == '\0' {
            escaped.push_str(r"\00");
        } else if !inner.contains(&at) || ",=+<>#;\"\\".contains(c) {
            escaped.extend(['\\', c]);
        } else {
            escaped.push(c);
        }
    }
    escaped
}
