//! Hides the login of each URL in a text.

use std::borrow::Cow;

const SEPARATOR: &str = "://";

/// Replaces `user:secret` in `https://user:secret@host`. A line of JSON stays valid.
#[must_use]
pub fn masked(text: &str) -> Cow<'_, str> {
    if !text.contains('@') {
        return text.into();
    }
    let mut parts = text.split(SEPARATOR);
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        shown += SEPARATOR;
        match end_of_login(part) {
            Some(end) => shown.extend(["[hidden]", &part[end..]]),
            None => shown += part,
        }
    }
    shown.into()
}

/// The position of the `@` after the login, in the text that follows a scheme.
fn end_of_login(rest: &str) -> Option<usize> {
    let url = rest.split(|it: char| it.is_whitespace() || it == '"').next()?;
    let authority = url.split(['/', '?', '#']).next()?;
    // People forget to encode a `/` in a password, whose start then stands in place of a port.
    let after_host = authority.rsplit([']', '@']).next()?.split_once(':');
    let is_cut = after_host.is_some_and(|(_, port)| port.parse::<u16>().is_err());
    if is_cut { url } else { authority }.rfind('@')
}

#[cfg(test)]
mod tests {
    use super::masked;

    #[test]
    fn only_logins_are_hidden() {
        for (text, expected) in [
            ("at https://u:secret@h:1/p: failed", "at https://[hidden]@h:1/p: failed"),
            ("http://secret@h,http://u:s@cret@i", "http://[hidden]@h,http://[hidden]@i"),
            ("s3://key:se/cr+et@b/p", "s3://[hidden]@b/p"),
            ("s3://b?endpoint=http://u:secret@[::1]:9", "s3://b?endpoint=http://[hidden]@[::1]:9"),
            (r#"{"a":"http://u:secret@h","b":"c@d"}"#, r#"{"a":"http://[hidden]@h","b":"c@d"}"#),
        ] {
            assert_eq!(masked(text), expected);
        }
        for text in ["1@h:9093", "https://h:1/a@b", "http://[::1]/a@b", "file:///a@b", "a://h b@c"]
        {
            assert_eq!(masked(text), text);
        }
    }
}
