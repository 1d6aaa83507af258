//! A topic that gets the name of a deleted one, and a crash soon after: nothing of the old one may come back, and nothing of the
//! new one may go.

use std::fs;
use std::path::Path;

use integration::harness::Broker;
use integration::wire::batch::Batch;
use integration::wire::requests::topic_name;
use integration::wire::{Client, create_named, create_topic};
use kafka_protocol::messages::DeleteTopicsRequest;

fn recreate(client: &mut Client, topic: &str) {
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![topic_name(topic)])
        .with_timeout_ms(30_000);
    assert_eq!(client.call(5, &request).responses[0].error_code, 0);
    create_named(client, topic, 1, &[]);
}

fn write(client: &mut Client, topic: &str, values: &[&str]) {
    for value in values {
        assert_eq!(client.produce(topic, 0, Batch::value(value).bytes()).error_code, 0, "{value}");
    }
}

fn values(client: &mut Client, topic: &str) -> Vec<String> {
    let (_, records) = client.read_all(topic, 0, 0);
    let text = |value: &Option<Vec<u8>>| {
        String::from_utf8_lossy(value.as_deref().unwrap_or_default()).into_owned()
    };
    records.iter().map(|record| text(&record.value)).collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("readable") {
        let path = entry.expect("an entry").path();
        fs::copy(&path, to.join(path.file_name().expect("a name"))).expect("copied");
    }
}

#[test]
fn o109_a_crash_before_a_deletion_reached_the_disk_brings_no_records_into_the_next_topic() {
    let mut broker = Broker::start(&[]);
    let topic = create_topic(&mut broker.connect(), "o109", 1);
    write(&mut broker.connect(), &topic, &["old", "old"]);
    let (place, saved) = (broker.data().join(format!("{topic}-0")), broker.data().join("../saved"));
    broker.stop();
    copy(&place, &saved);
    broker.start_again();
    recreate(&mut broker.connect(), &topic);
    broker.kill();
    // As if the broker had not come to it: the metadata knows the new topic, the directory is still the old one's.
    fs::remove_dir_all(&place).expect("it is there");
    fs::rename(&saved, &place).expect("back");

    broker.start_again();
    let mut client = broker.connect();
    assert_eq!(values(&mut client, &topic), [""; 0], "{}", broker.log_tail());
    write(&mut client, &topic, &["new"]);
    broker.stop();
    broker.start_again();
    assert_eq!(values(&mut broker.connect(), &topic), ["new"], "{}", broker.log_tail());
}

#[test]
fn a_new_topic_does_not_lose_what_was_deleted_from_the_one_that_had_its_name() {
    let mut broker = Broker::start(&[]);
    let topic = create_topic(&mut broker.connect(), "start", 1);
    write(&mut broker.connect(), &topic, &["old"; 9]);
    assert_eq!(broker.connect().delete_records(&topic, 0, 7), (0, 7));
    broker.stop();
    broker.start_again();
    recreate(&mut broker.connect(), &topic);
    write(&mut broker.connect(), &topic, &["a", "b", "c"]);
    broker.kill();
    broker.start_again();
    assert_eq!(values(&mut broker.connect(), &topic), ["a", "b", "c"], "{}", broker.log_tail());
}
