//! The load that README.md describes: compat CLIENT ADDRESS --load PAUSE_MS ROLE...

use std::collections::HashMap;
use std::sync::mpsc::{Sender, channel};
use std::thread::{scope, sleep};
use std::time::Duration;

use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::Message;
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use rdkafka::util::Timeout;
use rdkafka::{ClientContext, Offset, TopicPartitionList};

const INPUT: &str = "rdkafka-input";
const OUTPUT: &str = "rdkafka-output";
const ABORT_INTERVAL: u32 = 5;
/// The default of `transaction.timeout.ms`.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Prints the events of a role.
#[derive(Clone)]
struct Reporter(String);

impl Reporter {
    fn print(&self, event: &str, detail: &str) {
        println!("{}\t{event}\t{}", self.0, detail.replace('\n', " "));
    }

    fn report(&self, severity: &str, error: &KafkaError) {
        let code = if let KafkaError::Transaction(error) = error { Some(error.code()) } else { error.rdkafka_error_code() };
        self.print(severity, &format!("{}\t{error}", code.map_or_else(|| error.to_string(), |code| format!("{code:?}"))));
    }

    /// librdkafka asks the application to repeat a call after a retriable error.
    fn retry(&self, call: impl Fn() -> KafkaResult<()>) -> KafkaResult<()> {
        loop {
            match call() {
                Err(KafkaError::Transaction(error)) if error.is_retriable() => self.report("error", &KafkaError::Transaction(error)),
                result => return result,
            }
        }
    }
}

impl ClientContext for Reporter {
    fn error(&self, error: KafkaError, _: &str) {
        self.report("error", &error);
    }
}

impl ConsumerContext for Reporter {}

impl ProducerContext for Reporter {
    type DeliveryOpaque = Box<Sender<KafkaResult<()>>>;

    fn delivery(&self, result: &DeliveryResult<'_>, sender: Self::DeliveryOpaque) {
        sender.send(result.as_ref().map(drop).map_err(|(error, _)| error.clone())).ok();
    }
}

fn send(producer: &ThreadedProducer<Reporter>, topic: &str, values: &[String]) -> KafkaResult<()> {
    let (sender, results) = channel();
    for value in values {
        producer.send(BaseRecord::with_opaque_to(topic, Box::new(sender.clone())).key(value).payload(value)).map_err(|(error, _)| error)?;
    }
    results.iter().take(values.len()).collect()
}

struct Role<'a> {
    reporter: Reporter,
    address: &'a str,
    pause: Duration,
    /// The group id, and the transactional id.
    id: String,
    next: i64,
}

impl Role<'_> {
    fn run(mut self) {
        loop {
            let result = match self.reporter.0.as_str() {
                "producer" => self.produce(),
                "transform" => self.transform(),
                _ => self.consume(),
            };
            if let Err(error) = result {
                self.reporter.report("fatal", &error);
            }
            sleep(self.pause);
        }
    }

    fn producer(&self, name: &str, value: &str) -> KafkaResult<ThreadedProducer<Reporter>> {
        ClientConfig::new().set("bootstrap.servers", self.address).set(name, value).create_with_context(self.reporter.clone())
    }

    fn member(&self) -> KafkaResult<BaseConsumer<Reporter>> {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.address).set("group.id", &self.id);
        config.set("enable.auto.commit", "false").set("auto.offset.reset", "earliest");
        if self.reporter.0 == "consumer" {
            config.set("group.protocol", "consumer");
        } else {
            config.set("heartbeat.interval.ms", "300");
        }
        let consumer: BaseConsumer<_> = config.create_with_context(self.reporter.clone())?;
        consumer.subscribe(&[INPUT]).map(|()| consumer)
    }

    /// Waits for records, and returns their values and the offsets after them.
    fn take(&self, consumer: &BaseConsumer<Reporter>) -> KafkaResult<(Vec<String>, TopicPartitionList)> {
        let (mut values, mut offsets) = (Vec::new(), HashMap::new());
        loop {
            match consumer.poll(Duration::from_secs(values.is_empty().into())) {
                Some(Ok(record)) => {
                    values.push(String::from_utf8_lossy(record.payload().unwrap_or_default()).into_owned());
                    offsets.insert((INPUT.to_owned(), record.partition()), Offset::Offset(record.offset() + 1));
                }
                Some(Err(error @ KafkaError::MessageConsumptionFatal(_))) => return Err(error),
                Some(Err(error)) => self.reporter.report("error", &error),
                None if values.is_empty() => {}
                None => return Ok((values, TopicPartitionList::from_topic_map(&offsets)?)),
            }
        }
    }

    fn produce(&mut self) -> KafkaResult<()> {
        let producer = self.producer("enable.idempotence", "true")?;
        loop {
            self.next += 1;
            match send(&producer, INPUT, &[self.next.to_string()]) {
                Ok(()) => self.reporter.print("acked", &self.next.to_string()),
                Err(error) if producer.client().fatal_error().is_some() => return Err(error),
                Err(error) => self.reporter.report("error", &error),
            }
            sleep(self.pause);
        }
    }

    fn consume(&self) -> KafkaResult<()> {
        let consumer = self.member()?;
        loop {
            let (values, offsets) = self.take(&consumer)?;
            values.iter().for_each(|value| self.reporter.print("consumed", value));
            if let Err(error) = consumer.commit(&offsets, CommitMode::Sync) {
                self.reporter.report("error", &error);
            }
        }
    }

    /// Returns after a failed transaction, so that a new consumer resumes at the committed offsets.
    fn transform(&self) -> KafkaResult<()> {
        let (producer, reporter) = (self.producer("transactional.id", &self.id)?, &self.reporter);
        reporter.retry(|| producer.init_transactions(Timeout::Never))?;
        let consumer = self.member()?;
        let abort = || reporter.retry(|| producer.abort_transaction(TRANSACTION_TIMEOUT));
        for round in 1.. {
            let (values, offsets) = self.take(&consumer)?;
            let member = consumer.group_metadata().expect("the consumer has a group");
            let write = |values: &[String]| {
                producer.begin_transaction()?;
                send(&producer, OUTPUT, values)?;
                reporter.retry(|| producer.send_offsets_to_transaction(&offsets, &member, TRANSACTION_TIMEOUT))
            };
            let transact = || {
                if round % ABORT_INTERVAL == 0 {
                    write(&["aborted".to_owned()])?;
                    abort()?;
                }
                write(&values)?;
                reporter.retry(|| producer.commit_transaction(TRANSACTION_TIMEOUT))
            };
            match transact() {
                Ok(()) => reporter.print("committed", &values.len().to_string()),
                Err(error) if abort().is_err() => return Err(error),
                Err(error) => {
                    reporter.report("error", &error);
                    break;
                }
            }
        }
        Ok(())
    }
}

/// Runs the roles until the process is killed. The arguments are those after `--load`.
pub fn run(address: &str, arguments: &[String]) {
    let pause = Duration::from_millis(arguments[0].parse().expect("milliseconds"));
    scope(|threads| {
        for name in &arguments[1..] {
            let role = Role { reporter: Reporter(name.clone()), address, pause, id: format!("rdkafka-{name}"), next: crate::now_ms() * 1000 };
            threads.spawn(|| role.run());
        }
    });
}
