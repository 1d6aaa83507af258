//! Which name was meant by one that is not there: for settings, topics and groups alike.

/// Characters of a name that are looked at.
const CHARS_MAX: usize = 256;

/// The known name that is closest to `wanted`, if one is close: a letter more, less or changed, and one more in each six.
#[must_use]
pub fn nearest<'a>(wanted: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // Of a short name something must be left.
    let limit = (1 + wanted.len() / 6).min(wanted.len().saturating_sub(1));
    known
        .filter(|known| *known != wanted)
        .map(|known| (distance(known, wanted, limit), known))
        .filter(|(distance, _)| *distance <= limit)
        .min()
        .map(|(_, known)| known)
}

/// Levenshtein distance, in any case; anything above `limit` may come out as `limit + 1`.
fn distance(a: &str, b: &str, limit: usize) -> usize {
    if a.len().abs_diff(b.len()) > limit {
        return limit + 1;
    }
    let b: Vec<char> = b.chars().take(CHARS_MAX).collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().take(CHARS_MAX).enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let changed = diagonal + usize::from(!x.eq_ignore_ascii_case(y));
            diagonal = row[j + 1];
            row[j + 1] = changed.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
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
        for wanted in ["foo.bar", "p", "share", "orders", ""] {
            assert_eq!(near(wanted), None, "{wanted}");
        }
    }
}
