//! The seeds of every simulation in the workspace. Only tests and the feature `testkit` have this module.

use std::ffi::OsString;
use std::io::Write;
use std::ops::Range;

/// The seeds that the environment asks for, or else `usual`. Prints their number.
///
/// `KELDA_SEEDS` is `COUNT` or `FIRST-END`, without `END`. `KELDA_SEED` is one seed.
///
/// # Panics
/// On any other value, so that a campaign never passes on fewer seeds than it was given.
#[must_use]
pub fn seeds(usual: Range<u64>) -> Range<u64> {
    let [many, one] = ["KELDA_SEEDS", "KELDA_SEED"].map(std::env::var_os);
    let seeds = select(many.as_ref(), one.as_ref(), usual).unwrap_or_else(|| {
        panic!(
            "expected KELDA_SEEDS=COUNT, KELDA_SEEDS=FIRST-END or KELDA_SEED=SEED, with at least \
             one seed, but KELDA_SEEDS is {many:?} and KELDA_SEED is {one:?}"
        )
    });
    let (thread, count) = (std::thread::current(), seeds.end - seeds.start);
    let test = thread.name().unwrap_or("test");
    let line = format!("\nSEEDS {test}: {count} ({}-{})\n", seeds.start, seeds.end);
    // libtest captures `eprintln!`, but not a direct write.
    let _ = std::io::stderr().write_all(line.as_bytes());
    seeds
}

fn select(
    many: Option<&OsString>,
    one: Option<&OsString>,
    usual: Range<u64>,
) -> Option<Range<u64>> {
    let number = |text: &str| text.parse::<u64>().ok().filter(|_| !text.starts_with('+'));
    let seeds = match (many, one) {
        (None, None) => usual,
        (Some(text), None) => {
            let text = text.to_str()?;
            let (first, end) = text.split_once('-').unwrap_or(("0", text));
            number(first)?..number(end)?
        }
        (None, Some(text)) => {
            let seed = number(text.to_str()?)?;
            seed..seed.checked_add(1)?
        }
        (Some(_), Some(_)) => return None,
    };
    Some(seeds).filter(|it| !it.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(many: Option<&str>, one: Option<&str>) -> Option<Range<u64>> {
        select(many.map(OsString::from).as_ref(), one.map(OsString::from).as_ref(), 0..7)
    }

    #[test]
    fn a_count_a_range_and_one_seed_are_accepted() {
        assert_eq!(selected(None, None), Some(0..7));
        assert_eq!(selected(Some("10000"), None), Some(0..10_000));
        assert_eq!(selected(Some("0-10000"), None), Some(0..10_000));
        assert_eq!(selected(Some("42-43"), None), Some(42..43));
        assert_eq!(selected(None, Some("0")), Some(0..1));
    }

    #[test]
    fn anything_else_is_refused() {
        for text in ["x", "", "0", "5-5", "9-3", "-5", "5-", "1-2-3", "1..9", "10,000", " 5", "+5"]
        {
            assert_eq!(selected(Some(text), None), None, "{text}");
        }
        for text in ["x", "", "1-2", &u64::MAX.to_string()] {
            assert_eq!(selected(None, Some(text)), None, "{text}");
        }
        assert_eq!(selected(Some("5"), Some("3")), None);
    }
}
