//! Checks what the clients printed against what the raw client reads.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};

use super::STALL_TIME;
use super::application::Application;
use super::report::Outcome;
use super::site::{PARTITIONS, Site};
use crate::harness::eventually;
use crate::wire::requests::text;
use crate::wire::router::{Router, success};

const DRAIN_PAUSE: Duration = Duration::from_millis(500);

/// The committed records of a topic.
struct Contents {
    /// The values of each partition.
    values: Vec<Vec<String>>,
    /// The offset after each partition's last record.
    ends: Vec<i64>,
}

impl Contents {
    fn read(router: &Router, topic: &str) -> Result<Self> {
        let (mut values, mut ends) = (Vec::new(), Vec::new());
        for index in 0..PARTITIONS {
            let records =
                eventually(|| router.leader(topic, index)?.try_read(topic, index, true))?.1;
            ends.push(records.last().map_or(0, |record| record.offset + 1));
            let bytes = records.into_iter().map(|record| record.value.unwrap_or_default());
            values.push(bytes.map(String::from_utf8).collect::<Result<_, _>>()?);
        }
        Ok(Self { values, ends })
    }

    fn counts(&self) -> BTreeMap<&str, usize> {
        let mut counts = BTreeMap::new();
        self.values.iter().flatten().for_each(|it| *counts.entry(it.as_str()).or_default() += 1);
        counts
    }

    /// A value that occurs more often here than in `other`.
    fn excess_over(&self, other: &Self) -> Option<&str> {
        let others = other.counts();
        self.counts()
            .into_iter()
            .find(|(value, count)| others.get(value) < Some(count))
            .map(|it| it.0)
    }
}

fn check_committed(router: &Router, group: &str, ends: &[i64]) -> Result<()> {
    let request = OffsetFetchRequest::default().with_group_id(GroupId(text(group)));
    let response = router.coordinator(0, group)?.try_call(7, &request.with_topics(None))?;
    success("OffsetFetch", response.error_code)?;
    for (index, end) in (0..).zip(ends) {
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let found = partitions.find(|it| it.partition_index == index);
        let offset = found.map_or(0, |it| it.committed_offset);
        ensure!(offset >= *end, "{group} committed only {offset} of {end} in partition {index}");
    }
    Ok(())
}

/// Requires that every group has processed and committed these input records.
fn check_drained(application: &Application, router: &Router, input: &Contents) -> Result<()> {
    let Application { client, events, .. } = application;
    for role in client.roles().filter(|role| *role != "producer") {
        check_committed(router, &format!("{}-{role}", client.name), &input.ends)?;
        let missing = if role == "transform" {
            input.excess_over(&Contents::read(router, &client.output())?)
        } else {
            let is_consumed =
                |value| events.consumed.get(role).is_some_and(|it| it.contains(value));
            input.counts().into_keys().find(|value| !is_consumed(*value))
        };
        ensure!(missing.is_none(), "the role {role} missed the record {missing:?}");
    }
    Ok(())
}

/// Requires every acknowledged record, and from an idempotent producer once and in order.
fn check_input(acked: &[String], input: &Contents, is_idempotent: bool) -> Result<()> {
    let counts = input.counts();
    for value in acked {
        let count = counts.get(value.as_str()).copied().unwrap_or(0);
        let is_right = count == 1 || (count > 1 && !is_idempotent);
        ensure!(is_right, "the input has the acknowledged record {value} {count} times");
    }
    let places: BTreeMap<_, _> = acked.iter().zip(0_usize..).collect();
    let is_in_order =
        |values: &Vec<String>| values.iter().filter_map(|it| places.get(it)).is_sorted();
    ensure!(!is_idempotent || input.values.iter().all(is_in_order), "the input is out of order");
    Ok(())
}

/// Requires that a stopped client has lost no record and has invented none.
fn check_stopped(application: &Application, router: &Router) -> Result<()> {
    let Application { client, events, .. } = application;
    let output = Contents::read(router, &client.output())?;
    let input = Contents::read(router, &client.input())?;
    check_input(&events.acked, &input, client.is_idempotent)?;
    let excess = output.excess_over(&input);
    ensure!(excess.is_none(), "the output has the aborted or repeated record {excess:?}");
    let counts = input.counts();
    let unknown = events.consumed.values().flatten().find(|it| !counts.contains_key(it.as_str()));
    ensure!(unknown.is_none(), "the input lacks the consumed record {unknown:?}");
    Ok(())
}

/// Lets each client finish the records that exist now, stops it, and checks its topics.
pub(super) fn drain_and_check(
    applications: &mut [Application],
    site: &Site,
) -> Result<Vec<Outcome>> {
    let router = &site.router;
    let inputs = applications.iter().map(|it| Contents::read(router, &it.client.input()));
    let (inputs, deadline) = (inputs.collect::<Result<Vec<_>>>()?, Instant::now() + STALL_TIME);
    let finish = |(application, input): (&mut Application, Contents)| {
        let drained = loop {
            application.poll()?;
            match check_drained(application, router, &input) {
                Err(_) if Instant::now() < deadline => sleep(DRAIN_PAUSE),
                result => break result,
            }
        };
        application.stop()?;
        let anomaly = check_stopped(application, router).and(drained).err();
        Ok(Outcome {
            client: application.client.name.clone(),
            records: application.events.acked.len(),
            transactions: application.events.transactions,
            errors: application.events.errors.clone(),
            anomaly: anomaly.map(|error| format!("{error:#}")),
        })
    };
    applications.iter_mut().zip(inputs).map(finish).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    fn topic(partitions: &str) -> Contents {
        Contents { values: partitions.split('|').map(words).collect(), ends: Vec::new() }
    }

    #[test]
    fn only_an_idempotent_producer_must_not_repeat_or_reorder() {
        let verdicts =
            |input| [true, false].map(|it| check_input(&words("a b c"), &topic(input), it).is_ok());
        assert_eq!(verdicts("a c|unacked b"), [true, true]);
        assert_eq!(verdicts("a c|b b"), [false, true]);
        assert_eq!(verdicts("c a|b"), [false, true]);
        assert_eq!(verdicts("a|b"), [false, false]);
    }

    #[test]
    fn aborted_and_repeated_output_is_an_excess() {
        let input = topic("a b|c");
        assert_eq!(topic("c a|b").excess_over(&input), None);
        assert_eq!(topic("a a|b").excess_over(&input), Some("a"));
        assert_eq!(topic("a|aborted").excess_over(&input), Some("aborted"));
    }
}
