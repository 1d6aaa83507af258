//! Dead letter queues of share groups (KIP-1191): where records go that nobody gets any more.

use std::time::Duration;

use integration::harness::{Cluster, Kind, http, skip, wait_for};
use integration::wire::batch::{Batch, Record};
use integration::wire::requests::text;
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{Client, create_named, create_topic, create_topic_with};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::{CreateAclsRequest, FindCoordinatorRequest};
use protocol_compat::batch::{BatchIter, records};

use super::share_groups::{Member, configure, reader, records as plain};
use super::share_state::{Change, Group};

const LIMIT: Duration = Duration::from_secs(60);
const ENABLE: [(&str, &str); 1] = [("errors.deadletterqueue.group.enable", "true")];
const NAME: &str = "errors.deadletterqueue.topic.name";
const COPY: &str = "errors.deadletterqueue.copy.record.enable";
const REJECTED: &str = "Offset rejected by client.";
const WORN_OUT: &str = "Offset delivery count exceeded the threshold.";

/// Key, value, values of the headers.
type Letter = (String, String, Vec<String>);

/// The letters in a partition, once there are so many.
fn letters(client: &mut Client, queue: &str, partition: i32, count: usize) -> Vec<Letter> {
    let text = |bytes: Option<&[u8]>| {
        bytes.map_or_else(|| "null".to_owned(), |bytes| String::from_utf8_lossy(bytes).into_owned())
    };
    let read = wait_for(LIMIT, || {
        let data = client.fetch(queue, partition, 0).records.unwrap_or_default();
        let batches = BatchIter::new(&data).map(|batch| batch.expect("a batch"));
        let found: Vec<Letter> = batches
            .flat_map(|batch| records(&data.slice_ref(batch.bytes), 1 << 20).expect("records"))
            .map(|record| {
                let mut record = record.expect("a record");
                let omitted = record.headers.pop_if(|it| it.key == "__dlq.errors.copy.omitted");
                let has_reason = record.value.is_none() && Kind::selected() != Kind::Kafka;
                assert_eq!(omitted.is_some(), has_reason);
                let names = record.headers.iter().map(|header| text(Some(&header.key)));
                let due = ["topic", "partition", "offset", "group", "delivery.count", "message"];
                assert_eq!(
                    names.collect::<Vec<_>>(),
                    due.map(|name| format!("__dlq.errors.{name}"))
                );
                let values = record.headers.iter().map(|header| text(header.value.as_deref()));
                (text(record.key.as_deref()), text(record.value.as_deref()), values.collect())
            })
            .collect();
        (found.len() >= count).then_some(found)
    });
    read.unwrap_or_else(|| panic!("no {count} letters in {queue}"))
}

fn letter(content: [&str; 2], about: [&str; 6]) -> Letter {
    (content[0].to_owned(), content[1].to_owned(), about.map(str::to_owned).to_vec())
}

#[test]
fn rejected_and_worn_out_records_leave_letters() {
    let (mut a, topic) = reader("dl-letters");
    let queue = create_topic_with(&mut a.client, "dlq.dl", 1, &ENABLE);
    let group = a.group.clone();
    let settings = [(NAME, &*queue), (COPY, "true"), ("share.delivery.count.limit", "2")];
    configure(&mut a.client, &group, &settings);
    let keyed = ["a", "b", "c", "d"].map(|key| Record::keyed(key, "x")).to_vec();
    a.client.produce(&topic, 0, Batch::of(keyed).bytes());
    a.join();
    assert_eq!(a.take(&[]), [(0, 3, 1)]);
    assert_eq!(a.say(&[(0, 3, &[3, 2, 1, 2])]), (0, None));
    assert_eq!(a.take(&[]), [(1, 1, 2), (3, 3, 2)]);
    assert_eq!(a.say(&[(1, 1, &[3]), (3, 3, &[2])]), (0, None));
    let about = |offset, count, why| [&*topic, "0", offset, &*group, count, why];
    let due = [
        letter(["a", "x"], about("0", "1", REJECTED)),
        letter(["b", "x"], about("1", "2", REJECTED)),
        letter(["d", "x"], about("3", "2", WORN_OUT)),
    ];
    let mut found = letters(&mut a.client, &queue, 0, 3);
    found.sort();
    assert_eq!(found, due);
    // What is not there has none.
    a.client.produce(&topic, 0, plain(2));
    assert_eq!(a.take(&[]), [(4, 5, 1)]);
    assert_eq!(a.say(&[(4, 5, &[0, 3])]), (0, None));
    assert_eq!(
        letters(&mut a.client, &queue, 0, 4)[3],
        letter(["null", "1"], about("5", "1", REJECTED))
    );
}

#[test]
fn letters_have_the_place_of_the_record_and_no_copy_unless_it_is_wanted() {
    let (mut a, _) = reader("dl-places");
    let topic = create_topic(&mut a.client, "dl-places", 4);
    let queue = create_topic_with(&mut a.client, "dlq.dl", 2, &ENABLE);
    let group = a.group.clone();
    configure(&mut a.client, &group, &[(NAME, &queue)]);
    a.topics = vec![topic.clone()];
    a.client.produce(&topic, 3, plain(2));
    a.join();
    a.owned.retain(|(_, partition)| *partition == 3);
    assert_eq!(a.take(&[]), [(0, 1, 1)]);
    assert_eq!(a.say(&[(0, 1, &[3])]), (0, None));
    let due = ["0", "1"]
        .map(|offset| letter(["null", "null"], [&topic, "3", offset, &group, "1", REJECTED]));
    assert_eq!(letters(&mut a.client, &queue, 1, 2), due);
}

#[test]
fn letters_that_were_held_up_are_written_when_the_partition_is_read_again() {
    let (mut a, topic) = reader("dl-late");
    let queue = create_topic_with(&mut a.client, "dlq.dl", 1, &ENABLE);
    let group = a.group.clone();
    configure(&mut a.client, &group, &[(NAME, &queue), ("share.delivery.count.limit", "2")]);
    a.client.produce(&topic, 0, plain(4));
    a.join();
    // As a broker leaves it that was killed before the letters were written.
    let mut state = Group { client: a.client, name: group.clone(), topic: a.owned[0].0 };
    let state_epoch = state.summary(0).state_epoch;
    let records = &[(0, 0, 3, 1), (1, 1, 0, 1), (2, 2, 3, 2)];
    assert_eq!(state.write(0, Change { state_epoch, records, ..Change::default() }), 0);
    a.client = state.client;
    let mut left = Vec::new();
    while left.len() < 2 {
        left.extend(a.take(&[]).into_iter().map(|(first, last, _)| (first, last)));
    }
    assert_eq!(left, [(1, 1), (3, 3)]);
    let about =
        |offset, count, why| letter(["null", "null"], [&topic, "0", offset, &group, count, why]);
    let mut found = letters(&mut a.client, &queue, 0, 2);
    found.sort();
    assert_eq!(found, [about("0", "1", REJECTED), about("2", "2", WORN_OUT)]);
}

#[test]
fn letters_reach_a_queue_on_another_broker_even_after_its_outage() {
    let settings =
        ["offsets", "share.coordinator.state"].map(|it| format!("{it}.topic.num.partitions"));
    let mut cluster = Cluster::start(&[(&settings[0], "1"), (&settings[1], "1")]);
    let find = FindCoordinatorRequest::default().with_key(text("g"));
    let found = || Some(cluster.connect().call(3, &find)).filter(|it| it.error_code == 0);
    let own = wait_for(LIMIT, found).expect("a coordinator").node_id.0;
    let other = own % 3 + 1;
    cluster.create("source", 1, &[]);
    cluster.create("dlq.remote", 1, &ENABLE);
    cluster.reassign("source", &[own]);
    cluster.reassign("dlq.remote", &[other]);
    let mut a = Member::over(cluster.node(own).connect(), "g", &["source"]);
    configure(&mut a.client, "g", &[(NAME, "dlq.remote"), ("share.auto.offset.reset", "earliest")]);
    cluster.write("source", "a");
    cluster.write("source", "b");
    a.join();
    assert_eq!(a.take(&[]), [(0, 1, 1)]);
    assert_eq!(a.say(&[(0, 0, &[3])]), (0, None));
    let about = |offset| letter(["null", "null"], ["source", "0", offset, "g", "1", REJECTED]);
    assert_eq!(letters(&mut cluster.node(other).connect(), "dlq.remote", 0, 1), [about("0")]);

    cluster.node(other).stop();
    assert_eq!(a.say(&[(1, 1, &[3])]), (0, None));
    let retried = || cluster.node(own).has_logged("dead letter queue: retrying").then_some(());
    wait_for(LIMIT, retried).expect("a retry");
    cluster.node(other).start_again();
    let found = letters(&mut cluster.node(other).connect(), "dlq.remote", 0, 2);
    assert_eq!(found, [about("0"), about("1")]);
}

/// A node of its own, and a member of the group `g` that holds three records of the topic `t`.
fn holding_three(configs: &[(&str, &str)]) -> (Cluster, Member) {
    holding_three_on(Cluster::unstarted(1, &[]), configs)
}

fn holding_three_on(mut cluster: Cluster, configs: &[(&str, &str)]) -> (Cluster, Member) {
    cluster.start_all();
    let mut a = Member::over(cluster.connect(), "g", &["t"]);
    create_named(&mut a.client, "t", 1, &[]);
    create_named(&mut a.client, "dlq.t", 1, &ENABLE);
    let common = [("share.auto.offset.reset", "earliest"), ("share.assignment.interval.ms", "0")];
    configure(&mut a.client, "g", &[&common, configs].concat());
    a.client.produce("t", 0, plain(3));
    a.join();
    assert_eq!(a.take(&[]), [(0, 2, 1)]);
    (cluster, a)
}

fn await_metric(cluster: &Cluster, name: &str, holds: impl Fn(f64) -> bool) {
    let series = format!("{name}{{group=\"g\"}}");
    let found = wait_for(LIMIT, || cluster.scrape(1).value(&series).filter(|it| holds(*it)));
    assert!(found.is_some(), "{series} is {:?}", cluster.scrape(1).value(&series));
}

#[test]
fn records_wait_and_are_reported_until_their_queue_takes_letters_again() {
    if Kind::selected() == Kind::Kafka {
        return skip("does not apply to Apache Kafka");
    }
    const METRIC: &str = "kafka_server_sharegroupmetrics_deadletterqueue";
    let (mut cluster, mut a) = holding_three(&[(NAME, "dlq.t"), (COPY, "true")]);
    let diagnosis = |it: &Cluster| http::get(it.pages(1), "/diagnosis").expect("a page").body;
    cluster.delete("dlq.t");
    assert_eq!(a.say(&[(0, 2, &[3])]), (0, None));
    await_metric(&cluster, "kelda_share_dead_letters_waiting", |it| it == 3.0);
    await_metric(&cluster, &format!("{METRIC}failedproducerequests_total"), |it| it > 0.0);
    assert!(diagnosis(&cluster).contains("topic dlq.t does not exist"));

    // The records outlast a crash, and the group meanwhile gets others.
    cluster.node(1).kill();
    cluster.node(1).start_again();
    let mut b = Member::over(cluster.connect(), "g", &["t"]);
    b.join();
    cluster.write("t", "later");
    assert_eq!(b.take(&[]), [(3, 3, 1)]);
    await_metric(&cluster, "kelda_share_dead_letters_waiting", |it| it == 3.0);

    // A trim costs only the copies of the records that it deletes.
    assert_eq!(b.client.delete_records("t", 0, 1), (0, 1));
    create_named(&mut b.client, "dlq.t", 1, &ENABLE);
    let found = letters(&mut b.client, "dlq.t", 0, 3);
    assert_eq!(Vec::from_iter(found.iter().map(|it| &*it.1)), ["null", "1", "2"]);
    await_metric(&cluster, "kelda_share_dead_letters_waiting", |it| it == 0.0);
    await_metric(&cluster, &format!("{METRIC}recordcount_count"), |it| it == 3.0);
    assert!(!diagnosis(&cluster).contains("dead_letters_blocked"));
}

#[test]
fn a_letter_has_no_copy_for_a_reader_whom_the_records_topic_denies() {
    if Kind::selected() == Kind::Kafka {
        return skip("does not apply to Apache Kafka");
    }
    let authorizer = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:ANONYMOUS"),
    ];
    let cluster = Cluster::unstarted(1, &authorizer);
    let (_cluster, mut a) = holding_three_on(cluster, &[(NAME, "dlq.t"), (COPY, "true")]);
    for (offset, (topic, value)) in (0..).zip([("dlq.t", "null"), ("t", "1")]) {
        let read = AclCreation::default()
            .with_resource_type(2)
            .with_resource_name(text(topic))
            .with_resource_pattern_type(3)
            .with_principal(text("User:operator"))
            .with_host(text("*"))
            .with_operation(3)
            .with_permission_type(3);
        let created = a.client.call(3, &CreateAclsRequest::default().with_creations(vec![read]));
        assert_eq!(created.results[0].error_code, 0);
        assert_eq!(a.say(&[(offset, offset, &[3])]), (0, None));
        let index = usize::try_from(offset).expect("small");
        assert_eq!(letters(&mut a.client, "dlq.t", 0, index + 1)[index].1, value);
    }
}

#[test]
fn a_record_that_is_dropped_after_its_last_delivery_is_counted_and_logged() {
    if Kind::selected() == Kind::Kafka {
        return skip("does not apply to Apache Kafka");
    }
    let (mut cluster, mut a) = holding_three(&[("share.delivery.count.limit", "2")]);
    assert_eq!(a.say(&[(0, 2, &[3, 2, 1])]), (0, None));
    assert_eq!(a.take(&[]), [(1, 1, 2)]);
    assert_eq!(a.say(&[(1, 1, &[2])]), (0, None));
    await_metric(&cluster, "kelda_share_dropped_records_total", |it| it == 1.0);
    cluster.node(1).await_logged("first_offset=1 last_offset=1");
}

#[test]
fn a_transaction_marker_leaves_no_letter() {
    let (mut a, topic) = reader("dl-marker");
    let queue = create_topic_with(&mut a.client, "dlq.dl", 1, &ENABLE);
    configure(&mut a.client, &a.group, &[(NAME, &queue), ("share.delivery.count.limit", "2")]);
    let mut producer = Transactional::new(&mut a.client, "dl", Generation::Second);
    producer.write(&mut a.client, &topic, 0, "x");
    producer.end(&mut a.client, true);
    a.client.produce(&topic, 0, plain(1));
    a.join();
    for delivery in 1..=2 {
        assert_eq!(a.take(&[]), [(0, 2, delivery)]);
        assert_eq!(a.say(&[(0, 2, &[2])]), (0, None));
    }
    let expected: &[&str] =
        if Kind::selected() == Kind::Kafka { &["0", "1", "2"] } else { &["0", "2"] };
    let found = letters(&mut a.client, &queue, 0, expected.len());
    assert_eq!(found.iter().map(|letter| &*letter.2[2]).collect::<Vec<_>>(), expected);
}
