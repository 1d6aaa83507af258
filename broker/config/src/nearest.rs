//! Which name was meant by one that is not there: for settings, topics and groups alike.

/// Characters of a name that are looked at.
const CHARS_MAX: usize = 256;

/// The known name that is closest to `wanted`, if one is close: a letter more, less, changed or swapped with the next, and one more in each six.
#[must_use]
pub fn nearest<'a>(wanted: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // Of a short name something must be left.
    let limit = (1 + wanted.len() / 6).min(wanted.len().saturating_sub(1));
    let folded = |name: &str| name.chars().take(CHARS_MAX).collect::<String>().to_ascii_lowercase();
    known
        .filter(|known| *known != wanted && known.len().abs_diff(wanted.len()) <= limit)
        .map(|known| (strsim::osa_distance(&folded(known), &folded(wanted)), known))
        .filter(|(distance, _)| *distance <= limit)
        .min()
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_near_is_offered_and_nothing_else() {
        let known = ["__share_group_state", "log.retention.hours", "num.partitions", "orders", "q"];
        let near = |wanted| nearest(wanted, known.into_iter());
        assert_eq!(near("log.retention.hour"), Some("log.retention.hours"));
        assert_eq!(near("num.partition"), Some("num.partitions"));
        assert_eq!(near("ORDERS"), Some("orders"));
        assert_eq!(near("oders"), Some("orders"));
        assert_eq!(nearest("lgos", ["logs"].into_iter()), Some("logs"));
        for wanted in ["foo.bar", "p", "share", "orders", ""] {
            assert_eq!(near(wanted), None, "{wanted}");
        }
    }
}
