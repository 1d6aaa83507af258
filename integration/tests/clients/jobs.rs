//! A job each of Spring Kafka, Apache Flink and Apache Spark. They end by themselves; what they leave is computed here, and must be there
//! exactly.

use std::collections::BTreeMap;
use std::time::Duration;

use integration::harness::{Broker, Program, wait_for};
use integration::wire::batch::{Batch, Record};
use integration::wire::{Client, create_named};
use tempfile::TempDir;

/// Jars may have to be fetched first.
const LIMIT: Duration = Duration::from_secs(600);
/// Of every topic.
const PARTITIONS: i32 = 2;

/// Starts a job, which gets the broker's address and a folder of its own.
fn start(folder: &str, class: &str, broker: &Broker) -> (Program, TempDir) {
    let own = TempDir::with_prefix("kelda-job-").expect("a temporary folder");
    let arguments = [broker.address(), own.path().join("data").display().to_string()];
    (Program::start(folder, class, &arguments, own.path().join("log")), own)
}

fn sorted(results: impl Iterator<Item = String>) -> Vec<String> {
    let mut results: Vec<_> = results.collect();
    results.sort();
    results
}

/// What consumers of committed records get.
fn committed(client: &mut Client, topic: &str) -> Vec<String> {
    sorted((0..PARTITIONS).flat_map(|partition| client.read_committed(topic, partition)))
}

#[test]
fn spring_squares_each_number_once_and_puts_a_bad_one_aside() {
    let broker = Broker::start(&[]);
    let (mut job, _folder) = start("spring", "Squares", &broker);
    job.finish();
    // As in `Squares.java`.
    let (numbers, bad) = (0..200, 13);
    let due = numbers.filter(|number| *number != bad).map(|number| (number * number).to_string());
    let mut client = broker.connect();
    assert_eq!(committed(&mut client, "squares"), sorted(due));
    assert_eq!(committed(&mut client, "numbers-dlt"), [bad.to_string()]);
}

#[test]
fn flink_counts_each_word_once_though_it_fails() {
    const WORDS: [&str; 5] = ["here", "is", "a", "word", "more"];
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for topic in ["words", "counts"] {
        create_named(&mut client, topic, PARTITIONS, &[]);
    }
    let (mut job, _folder) = start("flink", "Counts", &broker);
    let (mut counts, mut due) = (BTreeMap::new(), Vec::new());
    // The job fails at the bad word, when it has committed results already.
    for middle in ["good", "bad"] {
        // Half of what `Counts.java` reads of a partition.
        let words = (0..500).map(|n| if n == 250 { middle } else { WORDS[n % WORDS.len()] });
        let words: Vec<_> = words.collect();
        for partition in 0..PARTITIONS {
            let records = words.iter().map(|word| Record::value(word)).collect();
            let answer = client.produce("words", partition, Batch::of(records).bytes());
            assert_eq!(answer.error_code, 0, "{answer:?}");
            due.extend(words.iter().map(|word| {
                let count = counts.entry(*word).or_insert(0);
                *count += 1;
                format!("{word} {count}")
            }));
        }
        let there = || (committed(&mut client, "counts").len() >= due.len()).then_some(());
        assert!(wait_for(LIMIT, there).is_some(), "{} results are due", due.len());
    }
    job.finish();
    assert_eq!(committed(&mut client, "counts"), sorted(due.into_iter()));
}

#[test]
fn spark_goes_on_where_it_ended() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for topic in ["numbers", "totals"] {
        create_named(&mut client, topic, PARTITIONS, &[]);
    }
    let (mut job, _folder) = start("spark", "Totals", &broker);
    job.finish();
    // As in `Totals.java`.
    let due = [500, 1000].into_iter().flat_map(|end| {
        (0..7).map(move |key| {
            format!("{key} {}", (0..end).filter(|number| number % 7 == key).sum::<i32>())
        })
    });
    assert_eq!(committed(&mut client, "totals"), sorted(due));
}
