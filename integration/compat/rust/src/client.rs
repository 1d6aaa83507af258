//! rdkafka, in the verbs that the features need. What goes wrong panics.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_executor::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{Header, Headers, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientContext, Offset, TopicPartitionList};

const PATIENCE: Duration = Duration::from_secs(30);

/// The settings in the directory `COMPAT_SECURITY`, if there is one.
fn secured() -> ClientConfig {
    let mut config = ClientConfig::new();
    if let Ok(directory) = std::env::var("COMPAT_SECURITY") {
        let text = std::fs::read_to_string(format!("{directory}/librdkafka.properties")).expect("the settings");
        for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
            config.set(name, value);
        }
    }
    config
}

/// A record as it is sent, and as it is read.
#[derive(Clone, PartialEq, Debug)]
pub struct Record {
    pub offset: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    pub time: i64,
}

/// The version of the crate, from the lock file.
pub fn version() -> &'static str {
    let lock = include_str!("../Cargo.lock");
    let at = lock.split("name = \"rdkafka\"\nversion = \"").nth(1).expect("it is locked");
    at.split('"').next().unwrap_or_default()
}

/// Notes the offset that each record got.
struct Noted(Arc<Mutex<HashMap<usize, i64>>>);

impl ClientContext for Noted {}

impl ProducerContext for Noted {
    type DeliveryOpaque = Box<usize>;

    fn delivery(&self, result: &DeliveryResult<'_>, number: Box<usize>) {
        // A failed one is missing, and the sender sees that.
        if let Ok(message) = result {
            self.0.lock().unwrap().insert(*number, message.offset());
        }
    }
}

pub struct Client {
    address: String,
    admin: AdminClient<DefaultClientContext>,
    options: AdminOptions,
}

pub struct Member(BaseConsumer);

/// The one result of a request about one thing.
fn one<T, E: std::fmt::Debug>(results: Result<Vec<Result<T, E>>, KafkaError>) -> T {
    results.expect("an answer").pop().expect("a result").expect("success")
}

impl Client {
    pub fn new(address: &str) -> Self {
        let admin = secured().set("bootstrap.servers", address).create().expect("an admin client");
        let options = AdminOptions::new().request_timeout(Some(PATIENCE)).operation_timeout(Some(PATIENCE));
        Self { address: address.to_owned(), admin, options }
    }

    fn consumer(&self, settings: &[(&str, &str)]) -> BaseConsumer {
        let mut config = secured();
        config.set("bootstrap.servers", &self.address).set("group.id", "unused").set("enable.auto.commit", "false");
        config.set("fetch.wait.max.ms", "50").set("check.crcs", "true").set("auto.offset.reset", "earliest");
        for (name, value) in settings {
            config.set(*name, *value);
        }
        config.create().expect("a consumer")
    }

    pub fn create(&self, topic: &str, partitions: i32) {
        let new = NewTopic::new(topic, partitions, TopicReplication::Fixed(1));
        one(block_on(self.admin.create_topics([&new], &self.options)));
    }

    pub fn delete(&self, topic: &str) {
        one(block_on(self.admin.delete_topics(&[topic], &self.options)));
    }

    pub fn topics(&self) -> Vec<String> {
        let metadata = self.admin.inner().fetch_metadata(None, PATIENCE).expect("metadata");
        metadata.topics().iter().map(|topic| topic.name().to_owned()).collect()
    }

    pub fn partitions(&self, topic: &str) -> usize {
        let metadata = self.admin.inner().fetch_metadata(Some(topic), PATIENCE).expect("metadata");
        metadata.topics()[0].partitions().len()
    }

    pub fn grow(&self, topic: &str, count: usize) {
        one(block_on(self.admin.create_partitions([&NewPartitions::new(topic, count)], &self.options)));
    }

    pub fn produce(&self, topic: &str, partition: i32, records: &[Record], codec: &str, acks: &str, idempotent: bool) -> Vec<i64> {
        let noted = Arc::new(Mutex::new(HashMap::new()));
        let mut config = secured();
        config.set("bootstrap.servers", &self.address).set("compression.type", codec).set("acks", acks).set("linger.ms", "20");
        config.set("enable.idempotence", idempotent.to_string());
        let producer: BaseProducer<Noted> = config.create_with_context(Noted(Arc::clone(&noted))).expect("a producer");
        for (number, record) in records.iter().enumerate() {
            let headers = record.headers.iter().fold(OwnedHeaders::new(), |headers, (key, value)| {
                headers.insert(Header { key, value: value.as_ref() })
            });
            let mut new = BaseRecord::<[u8], [u8], Box<usize>>::with_opaque_to(topic, Box::new(number))
                .partition(partition)
                .timestamp(record.time)
                .headers(headers);
            new.key = record.key.as_deref();
            new.payload = record.value.as_deref();
            producer.send(new).map_err(|(error, _)| error).expect("queued");
        }
        producer.flush(PATIENCE).expect("flushed");
        let noted = noted.lock().unwrap();
        (0..records.len()).map(|number| *noted.get(&number).expect("delivered")).collect()
    }

    pub fn transactional(&self, id: &str) -> Transactional {
        let mut config = secured();
        config.set("bootstrap.servers", &self.address).set("transactional.id", id).set("linger.ms", "20");
        let producer: BaseProducer = config.create().expect("a producer");
        producer.init_transactions(PATIENCE).expect("begun");
        Transactional(producer)
    }

    pub fn read(&self, topic: &str, offset: Option<i64>, count: usize) -> Vec<Record> {
        self.read_as(topic, offset, count, &[])
    }

    pub fn read_as(&self, topic: &str, offset: Option<i64>, count: usize, settings: &[(&str, &str)]) -> Vec<Record> {
        let consumer = self.consumer(settings);
        let mut assignment = TopicPartitionList::new();
        let offset = offset.map_or(Offset::Beginning, Offset::Offset);
        assignment.add_partition_offset(topic, 0, offset).expect("added");
        consumer.assign(&assignment).expect("assigned");
        let end = Instant::now() + PATIENCE;
        let mut got = Vec::new();
        while got.len() < count {
            assert!(Instant::now() < end, "only {} of {count} records", got.len());
            let Some(message) = consumer.poll(Duration::from_millis(200)) else { continue };
            let message = message.expect("a record");
            let headers = message.headers().map(|headers| {
                headers.iter().map(|header| (header.key.to_owned(), header.value.map(<[u8]>::to_vec))).collect()
            });
            got.push(Record {
                offset: message.offset(),
                key: message.key().map(<[u8]>::to_vec),
                value: message.payload().map(<[u8]>::to_vec),
                headers: headers.unwrap_or_default(),
                time: message.timestamp().to_millis().expect("a time"),
            });
        }
        got
    }

    pub fn ends(&self, topic: &str) -> (i64, i64) {
        self.consumer(&[]).fetch_watermarks(topic, 0, PATIENCE).expect("watermarks")
    }

    pub fn offset_at(&self, topic: &str, time: i64) -> Option<i64> {
        let mut asked = TopicPartitionList::new();
        asked.add_partition_offset(topic, 0, Offset::Offset(time)).expect("added");
        let found = self.consumer(&[]).offsets_for_times(asked, PATIENCE).expect("offsets");
        found.elements()[0].offset().to_raw().filter(|offset| *offset >= 0)
    }

    pub fn member(&self, group: &str, topic: &str) -> Member {
        let consumer =
            self.consumer(&[("group.id", group), ("session.timeout.ms", "10000"), ("heartbeat.interval.ms", "500")]);
        consumer.subscribe(&[topic]).expect("subscribed");
        Member(consumer)
    }

    pub fn committed(&self, group: &str, topic: &str, partitions: i32) -> Vec<i64> {
        let mut asked = TopicPartitionList::new();
        for partition in 0..partitions {
            asked.add_partition(topic, partition);
        }
        let found = self.consumer(&[("group.id", group)]).committed_offsets(asked, PATIENCE).expect("offsets");
        found.elements().iter().map(|partition| partition.offset().to_raw().unwrap_or(-1)).collect()
    }

    /// Members of a group; `None` where it is not listed.
    pub fn members(&self, group: &str) -> Option<usize> {
        let list = self.consumer(&[]).fetch_group_list(None, PATIENCE).expect("groups");
        list.groups().iter().find(|found| found.name() == group).map(|found| found.members().len())
    }

    pub fn delete_group(&self, group: &str) {
        one(block_on(self.admin.delete_groups(&[group], &self.options)));
    }

    pub fn delete_records(&self, topic: &str, before: i64) {
        let mut offsets = TopicPartitionList::new();
        offsets.add_partition_offset(topic, 0, Offset::Offset(before)).expect("added");
        let deleted = block_on(self.admin.delete_records(&offsets, &self.options)).expect("an answer");
        deleted.elements()[0].error().expect("success");
    }

    pub fn set_config(&self, topic: &str, name: &str, value: &str) {
        let change = AlterConfig::new(ResourceSpecifier::Topic(topic)).set(name, value);
        one(block_on(self.admin.alter_configs([&change], &self.options)));
    }

    pub fn config(&self, topic: &str, name: &str) -> Option<String> {
        let found = one(block_on(self.admin.describe_configs([&ResourceSpecifier::Topic(topic)], &self.options)));
        found.get(name).and_then(|entry| entry.value.clone())
    }
}

/// A producer with a transactional id.
pub struct Transactional(BaseProducer);

impl Transactional {
    pub fn begin(&self, topic: &str, values: &[String]) {
        self.0.begin_transaction().expect("begun");
        for value in values {
            let record = BaseRecord::<str, str>::to(topic).partition(0).payload(value);
            self.0.send(record).map_err(|(error, _)| error).expect("queued");
        }
        self.0.flush(PATIENCE).expect("flushed");
    }

    pub fn offsets(&self, member: &Member, topic: &str, partitions: i32, next: i64) {
        let mut offsets = TopicPartitionList::new();
        for partition in 0..partitions {
            offsets.add_partition_offset(topic, partition, Offset::Offset(next)).expect("added");
        }
        let group = member.0.group_metadata().expect("a member");
        self.0.send_offsets_to_transaction(&offsets, &group, PATIENCE).expect("sent");
    }

    pub fn end(&self, commits: bool) -> Result<(), KafkaError> {
        if commits { self.0.commit_transaction(PATIENCE) } else { self.0.abort_transaction(PATIENCE) }
    }
}

impl Member {
    pub fn poll(&self) -> Vec<String> {
        let message = self.0.poll(Duration::from_millis(50)).and_then(Result::ok);
        message.iter().map(|message| String::from_utf8_lossy(message.payload().unwrap_or_default()).into_owned()).collect()
    }

    pub fn assignment(&self) -> usize {
        self.0.assignment().expect("an assignment").count()
    }

    pub fn commit(&self) {
        self.0.commit_consumer_state(CommitMode::Sync).expect("committed");
    }
}
