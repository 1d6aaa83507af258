//! `kelda consume` exits with 4 when its output lacks records, and is silent otherwise.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Kind, build_kelda, eventually};
use integration::load::commit;
use integration::wire::create_named;
use integration::wire::transactions::{Generation, Transactional};

use super::input::run;

/// More records than one Fetch response and a pipe hold.
const MANY: i64 = 4_000;

struct Topic(Broker);

/// A command that is killed when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

impl Topic {
    fn new(partitions: i32) -> Self {
        let broker = Broker::start_kind(Kind::Kelda, &[("group.initial.rebalance.delay.ms", "0")]);
        create_named(&mut broker.connect(), "t", partitions, &[("retention.ms", "-1")]);
        Self(broker)
    }

    fn kelda(&self, words: &str, input: &str) -> Result<String> {
        let line = format!("kelda {words} -b {}", self.0.address());
        Ok(String::from_utf8(run(&line, input.as_bytes())?)?)
    }

    fn command(&self, options: &str) -> Command {
        let mut command = Command::new(build_kelda());
        command.args(["consume", "t", "-b", &self.0.address()]).args(options.split(' '));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Asserts the values that a command prints, and its only warning or none.
    #[track_caller]
    fn reads(&self, options: &str, values: &str, warning: Option<&str>) {
        let output = self.command(&format!("{options} -f %s")).output().expect("kelda runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        let code = if warning.is_some() { 4 } else { 0 };
        assert!(
            output.status.code() == Some(code) && output.stdout == values.as_bytes(),
            "{output:?}"
        );
        let warnings = Vec::from_iter(errors.lines().filter(|it| it.starts_with("warning")));
        assert_eq!(warnings.len(), usize::from(warning.is_some()), "{options}: {errors}");
        assert!(errors.contains(warning.unwrap_or_default()), "{options}: {errors}");
    }

    /// Fills the topic, and returns a command that has begun to print and waits for its pipe.
    fn stalled(&self, options: &str) -> Result<Running> {
        self.kelda("produce t", &String::from_iter((0..MANY).map(|it| format!("{it:01000}\n"))))?;
        let mut running = Running(self.command(options).spawn()?);
        running.0.stdout.as_mut().context("a pipe")?.read_exact(&mut [0])?;
        Ok(running)
    }
}

/// Reads all output, and returns the exit code and standard error.
fn finish(mut running: Running) -> Result<(Option<i32>, String)> {
    std::io::copy(running.0.stdout.as_mut().context("a pipe")?, &mut std::io::sink())?;
    let errors = std::io::read_to_string(running.0.stderr.take().context("a pipe")?)?;
    Ok((running.0.wait()?.code(), errors))
}

#[test]
fn an_export_names_the_offsets_behind_an_open_transaction() -> Result<()> {
    let topic = Topic::new(1);
    let mut client = topic.0.connect();
    topic.kelda("produce t -J", r#"{"payload":"a","ts":1000}"#)?;
    let mut producer = Transactional::named(&mut client, "open", Generation::First, 300_000);
    producer.write(&mut client, "t", 0, "x");
    topic.kelda("produce t", "b\nc\n")?;
    topic.reads("-e", "a", Some("an open transaction kept offsets 1 to 3 of t-0 out"));
    topic.reads("-e -o 2", "", Some("offsets 2 to 3 of t-0"));
    topic.reads("-e --uncommitted", "axbc", None);
    topic.reads("--until 5000", "a", None);
    topic.reads("-e -c 1", "a", None);
    topic.reads("-e --since 9999-01-01", "", None);
    producer.end(&mut client, false);
    eventually(|| {
        ensure!(topic.kelda("consume t -e -f %s", "")? == "abc", "the marker is not written yet");
        Ok(())
    })?;
    topic.reads("-e", "abc", None);
    Ok(())
}

#[test]
fn a_start_or_an_end_outside_the_log_is_reported() -> Result<()> {
    let topic = Topic::new(1);
    let lines = (1..=5).map(|it| format!("{{\"payload\":\"{}\",\"ts\":{it}000}}\n", it - 1));
    topic.kelda("produce t -J", &String::from_iter(lines))?;
    commit(&mut topic.0.connect(), "g", "t", 1);
    commit(&mut topic.0.connect(), "ahead", "t", 9);
    assert_eq!(topic.0.connect().delete_records("t", 0, 2), (0, 2));
    for (options, values, warning) in [
        ("-e", "234", None),
        ("-e -o 2", "234", None),
        ("-e -o 0", "234", Some("offsets 0 to 1 of t-0 were deleted")),
        ("-e -g g", "234", Some("offsets 1 to 1 of t-0 were deleted")),
        ("-e -o 9", "", Some("offset 9 is beyond the end of t-0, which is 5")),
        ("-e --since 1000", "234", Some("its offsets below 2 were deleted")),
        ("-e --since 4000", "34", None),
        ("--until 9999-01-01", "234", Some("--until is in the future")),
        ("-e -c 2", "23", None),
        ("-c 2", "23", None),
        ("-e -c 0 -g h", "", None),
        ("-e -g ahead", "234", Some("the group's offset 9 is beyond the end")),
        ("-e --grep x", "", None),
    ] {
        topic.reads(options, values, warning);
    }
    let output = topic.command("-e -J -c 2").output()?;
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");

    topic.kelda("produce t", "new")?;
    assert_eq!(topic.0.connect().delete_records("t", 0, 5), (0, 5));
    topic.kelda("topic alter t -c retention.ms=1d", "")?;
    topic.reads("-e --since 2h", "new", None);
    topic.reads("-e --since 2d", "new", Some("its offsets below 5 were deleted"));
    Ok(())
}

#[test]
fn records_that_are_deleted_ahead_of_the_reader_are_reported() -> Result<()> {
    for (options, code, expected) in
        [("-e", 1, "the output is incomplete"), ("-r -c 2000", 4, "continuing at offset 4000")]
    {
        let topic = Topic::new(1);
        let running = topic.stalled(options)?;
        assert_eq!(topic.0.connect().delete_records("t", 0, MANY), (0, MANY));
        topic.kelda("produce t", &"later\n".repeat(2_000))?;
        let (status, errors) = finish(running)?;
        assert!(status == Some(code) && errors.contains(expected), "{errors}");
        assert!(errors.contains("deleted before they were read"), "{errors}");
    }
    Ok(())
}

#[test]
fn an_export_that_loses_its_broker_says_that_it_is_incomplete() -> Result<()> {
    let mut topic = Topic::new(1);
    let running = topic.stalled("-e --timeout 5s")?;
    topic.0.kill();
    let (status, errors) = finish(running)?;
    assert!(status == Some(5) && errors.contains("the output is incomplete"), "{errors}");
    Ok(())
}

#[test]
fn a_matching_topic_that_is_deleted_during_an_export_is_reported() -> Result<()> {
    let topic = Topic::new(1);
    let running = topic.stalled("-r -e")?;
    topic.kelda("topic delete t", "")?;
    eventually(|| {
        ensure!(topic.kelda("topic describe t", "").is_err(), "the topic still exists");
        Ok(())
    })?;
    let (status, errors) = finish(running)?;
    assert!(status == Some(4) && errors.contains("t was deleted before all of it"), "{errors}");
    Ok(())
}

#[test]
fn an_export_in_a_group_says_that_other_members_have_partitions() -> Result<()> {
    let topic = Topic::new(2);
    topic.kelda("produce t", "a\n")?;
    let mut other = Running(topic.command("-g g").spawn()?);
    BufReader::new(other.0.stdout.as_mut().context("a pipe")?).read_line(&mut String::new())?;
    topic.reads("-e -g g", "", Some("the output covers 1 of the 2 partitions of t"));
    Ok(())
}
