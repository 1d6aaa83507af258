//! Formats and compares distinguished names as Java's `X500Principal` does (RFC 2253).

use std::fmt::Write;

use x509_parser::asn1_rs::{Any, Class, Tag, ToDer};
use x509_parser::oid_registry::OID_X509_COMMON_NAME;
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
    let of_parts =
        name.iter().filter_map(|rdn| rdn.iter().find(|it| *it.attr_type() == OID_X509_COMMON_NAME));
    text(of_parts.last()?.attr_value())
}

/// A name for comparisons, which ignore case, repeated spaces and the order within an RDN.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Canonical(Vec<Vec<Attribute>>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Attribute {
    oid: String,
    folded: Option<String>,
    /// Java compares text only for attributes with a keyword, in a PrintableString or UTF8String.
    encoding: Option<(u32, Vec<u8>)>,
}

impl Canonical {
    pub(crate) fn new(name: &X509Name<'_>) -> Self {
        let parts = name.iter().map(|rdn| {
            let mut attributes: Vec<_> = rdn.iter().map(Attribute::new).collect();
            attributes.sort();
            attributes
        });
        Self(parts.collect())
    }

    pub(crate) fn starts_with(&self, base: &Self) -> bool {
        self.0.starts_with(&base.0)
    }

    /// Whether the name could start with `base` in another string type or Unicode normal form.
    pub(crate) fn may_start_with(&self, base: &Self) -> bool {
        self.0.len() >= base.0.len()
            && self.0.iter().zip(&base.0).all(|(own, base)| {
                own.len() == base.len() && own.iter().zip(base).all(|(a, b)| a.may_equal(b))
            })
    }
}

impl Attribute {
    fn new(attribute: &AttributeTypeAndValue<'_>) -> Self {
        let (oid, value) = (attribute.attr_type().to_id_string(), attribute.attr_value());
        let folded = text(value).map(|text| {
            let words = text.trim_matches(|c| c <= ' ').split(' ').filter(|it| !it.is_empty());
            words.collect::<Vec<_>>().join(" ").to_uppercase().to_lowercase()
        });
        let is_text = folded.is_some()
            && matches!(value.tag(), Tag::PrintableString | Tag::Utf8String)
            && KEYWORDS.iter().any(|(_, known)| *known == oid);
        Self { oid, folded, encoding: (!is_text).then(|| (value.tag().0, value.data.to_vec())) }
    }

    fn may_equal(&self, other: &Self) -> bool {
        self.oid == other.oid
            && match (&self.folded, &other.folded) {
                (Some(own), Some(other)) if own.is_ascii() && other.is_ascii() => own == other,
                _ => true,
            }
    }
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
