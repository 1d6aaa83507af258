//! Compares the committed outputs with the inputs that the cluster holds.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

use super::topics::{COPIES, COUNTS, LINES, PAYMENTS, Topic};
use crate::harness::eventually;
use crate::wire::router::Router;

/// How often each record occurs.
type Tally = BTreeMap<String, usize>;

/// The values of the input topics.
#[derive(Default)]
pub(super) struct Inputs {
    lines: Vec<String>,
    payments: Vec<String>,
}

impl Inputs {
    pub(super) fn read(router: &Router) -> Result<Self> {
        Ok(Self { lines: values(router, LINES)?, payments: values(router, PAYMENTS)? })
    }

    pub(super) fn count(&self) -> usize {
        self.lines.len() + self.payments.len()
    }

    /// Succeeds if each topic has all of `earlier`, and more. An empty or stale restore would
    /// otherwise count as exact.
    pub(super) fn ensure_extends(&self, earlier: &Self) -> Result<()> {
        for (topic, now, earlier) in
            [(LINES, &self.lines, &earlier.lines), (PAYMENTS, &self.payments, &earlier.payments)]
        {
            let (name, now) = (topic.name, now.iter().collect::<BTreeSet<_>>());
            let lost = earlier.iter().filter(|it| !now.contains(it)).count();
            ensure!(lost == 0, "{name} has lost {lost} records of earlier rounds");
            ensure!(now.len() > earlier.len(), "{name} has no record of this round");
        }
        Ok(())
    }

    /// Succeeds if each output topic has exactly the results of these inputs.
    pub(super) fn ensure_exact(&self, router: &Router) -> Result<()> {
        let counts =
            records(router, COUNTS)?.into_iter().map(|(key, count)| format!("{key} {count}"));
        let mut problems = differences(COUNTS.name, &running_counts(&self.lines), &tally(counts));
        let payments = tally(self.payments.iter().cloned());
        for topic in COPIES {
            problems.extend(differences(topic.name, &payments, &tally(values(router, topic)?)));
        }
        ensure!(problems.is_empty(), "the results are not exact:\n  {}", problems.join("\n  "));
        Ok(())
    }
}

/// The application emits each word's count after each occurrence.
fn running_counts(lines: &[String]) -> Tally {
    let words = tally(lines.iter().flat_map(|line| line.split(' ')).map(str::to_owned));
    let results = words
        .iter()
        .flat_map(|(word, total)| (1..=*total).map(move |count| format!("words {word} {count}")));
    tally(results)
}

fn tally(records: impl IntoIterator<Item = String>) -> Tally {
    let mut tally = Tally::new();
    for record in records {
        *tally.entry(record).or_default() += 1;
    }
    tally
}

/// One line for each kind of difference.
fn differences(topic: &str, expected: &Tally, found: &Tally) -> Vec<String> {
    let mut kinds = BTreeMap::<_, Vec<_>>::new();
    for record in expected.keys().chain(found.keys()).collect::<BTreeSet<_>>() {
        let kind = match (expected.get(record), found.get(record)) {
            (None, _) => "without an input",
            (expected, found) if found < expected => "missing",
            (expected, found) if found > expected => "duplicated",
            _ => continue,
        };
        kinds.entry(kind).or_default().push(record);
    }
    let lines = kinds.into_iter().map(|(kind, records)| {
        format!("{topic}: {} {kind}, such as {:?}", records.len(), records[0])
    });
    lines.collect()
}

fn values(router: &Router, topic: Topic) -> Result<Vec<String>> {
    Ok(records(router, topic)?.into_iter().map(|(_, value)| value).collect())
}

/// The keys and values that a consumer with `read_committed` gets.
fn records(router: &Router, Topic { name, partitions }: Topic) -> Result<Vec<(String, String)>> {
    let text = |bytes: Option<Vec<u8>>| String::from_utf8(bytes.unwrap_or_default());
    let mut all = Vec::new();
    for index in 0..partitions {
        for record in eventually(|| router.leader(name, index)?.try_read(name, index, true))?.1 {
            all.push((text(record.key)?, text(record.value)?));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_difference_is_reported() {
        let of = |records: &[&str]| tally(records.iter().copied().map(str::to_owned));
        let expected = running_counts(&["a b".to_owned(), "b".to_owned()]);
        assert_eq!(expected, of(&["words a 1", "words b 1", "words b 2"]));
        assert!(differences("t", &expected, &expected).is_empty());
        let found = of(&["words a 1", "words a 1", "words b 1", "words c 1"]);
        assert_eq!(
            differences("t", &expected, &found),
            [
                r#"t: 1 duplicated, such as "words a 1""#,
                r#"t: 1 missing, such as "words b 2""#,
                r#"t: 1 without an input, such as "words c 1""#,
            ]
        );
    }
}
