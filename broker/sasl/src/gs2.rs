//! The GS2 header and name encoding (RFC 5801) that SCRAM and OAUTHBEARER share.

/// A header without channel binding, the only kind that Kafka accepts.
pub(crate) struct Header<'a> {
    pub(crate) text: &'a str,
    pub(crate) authorization_id: Option<String>,
}

impl<'a> Header<'a> {
    /// Splits a message into the header and the rest.
    pub(crate) fn parse(message: &'a str) -> Option<(Self, &'a str)> {
        let (attribute, rest) = message.strip_prefix("n,")?.split_once(',')?;
        let authorization_id = match attribute {
            "" => None,
            _ => Some(unescape(attribute.strip_prefix("a=")?)?),
        };
        Some((Self { text: message.strip_suffix(rest)?, authorization_id }, rest))
    }
}

pub(crate) fn escape(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

/// Returns `None` for an empty name or an invalid escape.
pub(crate) fn unescape(escaped: &str) -> Option<String> {
    let valid = escaped.split('=').skip(1).all(|it| it.starts_with("2C") || it.starts_with("3D"));
    (valid && !escaped.is_empty()).then(|| escaped.replace("=2C", ",").replace("=3D", "="))
}

/// Whether this can be the name of an extension.
pub(crate) fn is_key(key: &str) -> bool {
    !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic())
}
