//! Stock Kafka Streams applications in both group protocols. What they find is computed here, and must be there exactly: each result once,
//! in its order, also after SIGKILLs of the broker and of instances. `KELDA_TEST_ROUNDS` says how many.

use std::collections::BTreeMap;
use std::time::Duration;

use integration::harness::{Broker, Program, kafka_script, run, wait_for};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::list_offsets_request;
use integration::wire::{await_leaders, create_named};
use tempfile::TempDir;

/// Whoever was killed is soon missed, and each state has a copy.
const SETTINGS: [(&str, &str); 8] = [
    ("group.min.session.timeout.ms", "1000"),
    ("group.streams.min.session.timeout.ms", "1000"),
    ("group.streams.session.timeout.ms", "4000"),
    ("group.streams.min.heartbeat.interval.ms", "100"),
    ("group.streams.heartbeat.interval.ms", "500"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.streams.num.standby.replicas", "1"),
    ("log.retention.check.interval.ms", "300000"),
];
const LIMIT: Duration = Duration::from_secs(180);
const ID: &str = "application";
/// As `Application.java` names them.
const LINES: &str = "application-lines";
const REPLIES: &str = "application-replies";
const RESULTS: &str = "application-results";
const PARTITIONS: i32 = 2;
const SPEAKERS: i64 = 6;
const WORDS: [&str; 8] = ["here", "there", "is", "a", "word", "and", "another", "one"];
/// As in `Application.java`.
const WINDOW_MS: i64 = 1_000;

/// Somebody says something.
#[derive(Clone)]
struct Line {
    speaker: i64,
    timestamp: i64,
    text: String,
}

/// Results in their order, by topology and key.
type Results = BTreeMap<String, Vec<String>>;

/// What the topologies of `Application.java` find.
fn due(lines: &[Line], replies: &[Line]) -> Results {
    let (mut due, mut totals) = (Results::new(), BTreeMap::new());
    let mut add = |key: String, more: usize| {
        let total = totals.entry(key.clone()).or_insert(0);
        *total += more;
        due.entry(key).or_default().push(total.to_string());
    };
    for Line { speaker, timestamp, text } in lines {
        for word in text.split(' ') {
            add(format!("words {word}"), 1);
        }
        add(format!("windows {speaker} {}", timestamp - timestamp % WINDOW_MS), 1);
        add(format!("lengths {speaker}"), text.len());
    }
    for line in lines {
        let pairs = replies.iter().filter(|reply| {
            reply.speaker == line.speaker && (reply.timestamp - line.timestamp).abs() <= WINDOW_MS
        });
        let pairs = pairs.map(|reply| format!("{} - {}", line.text, reply.text));
        due.entry(format!("pairs {}", line.speaker)).or_default().extend(pairs);
    }
    sorted(due)
}

/// Which half of a pair comes first is chance.
fn sorted(mut results: Results) -> Results {
    results.iter_mut().filter(|(key, _)| key.starts_with("pairs")).for_each(|(_, all)| all.sort());
    results
}

/// An application of two instances, and its broker.
struct Application {
    broker: Broker,
    settings: Vec<String>,
    folder: TempDir,
    instances: Vec<Program>,
    begin: i64,
    lines: Vec<Line>,
    replies: Vec<Line>,
}

impl Application {
    fn start(protocol: &str, guarantee: &str) -> Self {
        let broker = Broker::start(&SETTINGS);
        let mut client = broker.connect();
        for topic in [LINES, REPLIES, RESULTS] {
            create_named(&mut client, topic, PARTITIONS, &[]);
        }
        let mut settings = vec![
            "words,windows,pairs,lengths".to_owned(),
            format!("bootstrap.servers={}", broker.address()),
            format!("application.id={ID}"),
            format!("group.protocol={protocol}"),
            format!("processing.guarantee={guarantee}"),
        ];
        if protocol == "classic" {
            // What the broker's settings say for the newer protocol.
            let own =
                ["session.timeout.ms=4000", "heartbeat.interval.ms=500", "num.standby.replicas=1"];
            settings.extend(own.map(str::to_owned));
        }
        let begin = now_ms() - 6 * 3_600_000;
        let folder = TempDir::with_prefix("kelda-streams-").expect("a temporary folder");
        let (instances, lines, replies) = (Vec::new(), Vec::new(), Vec::new());
        let mut application = Self { broker, settings, folder, instances, begin, lines, replies };
        application.instances = vec![application.instance(0), application.instance(1)];
        application
    }

    fn instance(&self, number: usize) -> Program {
        let own = [
            format!("state.dir={}", self.folder.path().join(number.to_string()).display()),
            format!("application.server=127.0.0.1:{}", 7001 + number),
        ];
        let log = self.folder.path().join(format!("{number}.log"));
        Program::start("streams", "Application", &[&*self.settings, &own].concat(), log)
    }

    /// Some more lines and replies.
    fn say(&mut self) {
        let mut client = self.broker.connect();
        let begin = self.begin;
        for (topic, all, step) in [(LINES, &mut self.lines, 3), (REPLIES, &mut self.replies, 5)] {
            let from = all.len();
            all.extend((from..from + 500).map(|number| {
                let words = WORDS.iter().cycle().skip(number * step % WORDS.len());
                let words: Vec<_> = words.take(1 + number % step).copied().collect();
                let number = i64::try_from(number).expect("few");
                let timestamp = begin + number * 100;
                Line { speaker: number % SPEAKERS, timestamp, text: words.join(" ") }
            }));
            for partition in 0..PARTITIONS {
                let of_it = all[from..]
                    .iter()
                    .filter(|line| line.speaker % i64::from(PARTITIONS) == i64::from(partition));
                let records = of_it.map(|line| {
                    Record::keyed(&line.speaker.to_string(), &line.text).at(line.timestamp)
                });
                let records = Batch::of(records.collect()).bytes();
                let answer = client.produce(topic, partition, records);
                assert_eq!(answer.error_code, 0, "{answer:?}");
            }
        }
    }

    /// Waits until an instance says that the tasks are shared like this.
    fn shared(&self, how: &str) {
        let log = || self.instances[0].log();
        let last = || log().lines().rfind(|line| line.contains(" active, ")).map(str::to_owned);
        let is = wait_for(LIMIT, || last().filter(|last| last == how));
        assert!(is.is_some(), "{how} are due:\n{}", log());
    }

    /// Where the results end, be they committed or not.
    fn end(&self) -> i64 {
        let mut client = self.broker.connect();
        (0..PARTITIONS).map(|partition| client.list_offset(7, RESULTS, partition, -1).offset).sum()
    }

    fn results(&self) -> Results {
        let mut client = self.broker.connect();
        let mut results = Results::new();
        for record in
            (0..PARTITIONS).flat_map(|partition| client.committed_records(RESULTS, partition))
        {
            let text =
                |bytes: Option<Vec<u8>>| String::from_utf8(bytes.expect("bytes")).expect("text");
            results.entry(text(record.key)).or_default().push(text(record.value));
        }
        sorted(results)
    }

    /// Waits until there are as many results as are due, and compares them.
    fn is_right(&self) {
        let due = due(&self.lines, &self.replies);
        let count = |results: &Results| results.values().map(Vec::len).sum::<usize>();
        let mut results = Results::new();
        let mut read_at = None;
        wait_for(LIMIT, || {
            // Reading all results is expensive, and only a new last stable offset changes them.
            let mut client = self.broker.connect();
            let stable = (0..PARTITIONS).map(|partition| {
                let request = list_offsets_request(RESULTS, partition, -1).with_isolation_level(1);
                client.call(7, &request).topics[0].partitions[0].offset
            });
            let stable = stable.sum::<i64>();
            if read_at.replace(stable) != Some(stable) {
                results = self.results();
            }
            (count(&results) >= count(&due)).then_some(())
        });
        for (key, due) in &due {
            let found = results.remove(key).unwrap_or_default();
            let same = found.iter().zip(due).take_while(|(found, due)| found == due).count();
            assert!(
                found == *due,
                "{} results of {key} in place of {}, the first {same} right, then {:?}",
                found.len(),
                due.len(),
                found.get(same)
            );
        }
        assert!(results.is_empty(), "{results:?}");
    }
}

fn is_exact_after_crashes(protocol: &str) {
    let rounds = std::env::var("KELDA_TEST_ROUNDS").ok().and_then(|text| text.parse().ok());
    let mut application = Application::start(protocol, "exactly_once_v2");
    application.say();
    application.shared("2 active, 2 with copies");
    application.is_right();
    for round in 0..rounds.unwrap_or(4) {
        let end = application.end();
        application.say();
        let some = 1 + i64::from(round) * 613 % 2_000;
        let is_at_work = wait_for(LIMIT, || (application.end() >= end + some).then_some(()));
        assert!(is_at_work.is_some(), "round {round}: no results");
        if round % 2 == 0 {
            application.broker.kill();
            application.broker.start_again();
            let mut client = application.broker.connect();
            for topic in [LINES, REPLIES, RESULTS] {
                await_leaders(&mut client, topic, PARTITIONS);
            }
        } else {
            let number = usize::from(round % 4 == 1);
            application.instances[number].kill();
            application.instances[number] = application.instance(number);
        }
    }
    application.is_right();
}

#[test]
fn results_are_exact_after_crashes_in_the_classic_protocol() {
    is_exact_after_crashes("classic");
}

#[test]
fn results_are_exact_after_crashes_in_the_streams_protocol() {
    is_exact_after_crashes("streams");
}

/// And Kafka's own tool knows the group.
#[test]
fn results_are_right_while_an_instance_leaves() {
    let mut application = Application::start("streams", "at_least_once");
    application.say();
    application.shared("2 active, 2 with copies");
    application.is_right();
    application.say();
    application.instances[1].stop();
    application.say();
    application.shared("1 active, 0 with copies");
    application.is_right();
    application.instances[0].stop();

    let address = application.broker.address();
    let tool = |words: &[&str]| {
        let mut command = kafka_script();
        command.args(["tool", "org.apache.kafka.tools.streams.StreamsGroupCommand"]);
        command.args(["--bootstrap-server", &address, "--group", ID]).args(words);
        run(&command, LIMIT).unwrap_or_else(|error| panic!("{error:#}"))
    };
    let said = tool(&["--describe", "--state"]);
    assert!(said.contains(" Empty "), "{said}");
    let said = tool(&["--reset-offsets", "--all-input-topics", "--to-earliest", "--execute"]);
    let reset = said.lines().filter(|line| line.starts_with(ID));
    assert_eq!(reset.filter(|line| line.trim_end().ends_with(" 0")).count(), 4, "{said}");
    let said = tool(&["--delete"]);
    assert!(said.contains("was successful"), "{said}");
}
