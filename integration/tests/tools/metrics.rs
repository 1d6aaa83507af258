//! `/metrics` and the health checks over a real broker: what dashboards ask for is there, with the right numbers.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use integration::expected::Expected;
use integration::harness::http::get;
use integration::harness::{Broker, Kind, free_port_pair, wait_for};
use integration::load::{self, commit};
use integration::scrape::Scrape;
use integration::wire::batch::{Batch, Record};
use integration::wire::requests::{fetch_request, text, topic_name};
use integration::wire::{Client, await_leaders, create_topic, create_topic_with};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    ApiVersionsRequest, DeleteRecordsRequest, DeleteTopicsRequest, GroupId, OffsetCommitRequest,
};

const LIMIT: Duration = Duration::from_secs(30);

struct Observed {
    broker: Broker,
    admin: String,
}

impl Observed {
    fn start() -> Self {
        Self::start_with(&[])
    }

    fn start_with(settings: &[(&str, &str)]) -> Self {
        let admin = format!("127.0.0.1:{}", free_port_pair());
        let mut settings = settings.to_vec();
        settings.push(("kelda.admin.listener", &admin));
        let broker = Broker::start_kind(Kind::Kelda, &settings);
        Self { broker, admin }
    }

    fn scrape(&self) -> Scrape {
        let answer = get(&self.admin, "/metrics").expect("metrics");
        assert_eq!(answer.status, 200);
        let kind = "content-type: text/plain; version=0.0.4; charset=utf-8";
        assert!(answer.head.to_ascii_lowercase().contains(kind), "{}", answer.head);
        Scrape::parse(&answer.body).expect("a page that Prometheus reads")
    }
}

#[test]
fn a_group_hears_of_records_that_were_removed_before_it_read_them() {
    let observed = Observed::start();
    let mut client = observed.broker.connect();
    let topic = create_topic(&mut client, "lost", 1);
    let records = (0..10).map(|number| Record::value(&number.to_string()));
    client.produce(&topic, 0, Batch::of(records.collect()).bytes());
    commit(&mut client, "slow", &topic, 3);
    let partition = DeleteRecordsPartition::default().with_partition_index(0).with_offset(8);
    let asked = DeleteRecordsTopic::default()
        .with_name(topic_name(&topic))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default().with_timeout_ms(10_000).with_topics(vec![asked]);
    assert_eq!(client.call(2, &request).topics[0].partitions[0].low_watermark, 8);
    let series = format!("kelda_group_lost_records_total{{group=\"slow\",topic=\"{topic}\"}}");
    let told = |due: f64| {
        wait_for(LIMIT, || (observed.scrape().value(&series) == Some(due)).then_some(()))
    };
    assert!(told(5.0).is_some(), "{}", observed.broker.log_tail());
    let delete = DeleteTopicsRequest::default()
        .with_topic_names(vec![topic_name(&topic)])
        .with_timeout_ms(10_000);
    assert_eq!(client.call(5, &delete).responses[0].error_code, 0);
    assert!(told(7.0).is_some(), "{}", observed.broker.log_tail());
    let timeline = get(&observed.admin, "/groups/slow/timeline").expect("an answer");
    assert!(timeline.body.contains("lost 5 records in 1 partition"), "{}", timeline.body);
    assert!(timeline.body.contains("lost 2 records in 1 partition"), "{}", timeline.body);
    observed.broker.await_logged("records were deleted before the group committed");
    assert_eq!(get(&observed.admin, "/groups/none/timeline").expect("an answer").status, 404);
}

/// Commits offset 0 of the first `partitions` partitions.
fn commit_all(client: &mut Client, group: &str, topic: &str, partitions: i32) {
    commit(client, group, topic, 0);
    let all =
        (0..partitions).map(|it| OffsetCommitRequestPartition::default().with_partition_index(it));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(all.collect());
    let request =
        OffsetCommitRequest::default().with_group_id(GroupId(text(group))).with_topics(vec![topic]);
    assert!(client.call(7, &request).topics[0].partitions.iter().all(|it| it.error_code == 0));
}

#[test]
fn partitions_above_the_limit_are_counted_and_stay_in_the_sums() {
    let observed = Observed::start_with(&[
        ("kelda.metrics.partitions.max", "4"),
        ("offsets.topic.num.partitions", "5"),
    ]);
    let mut client = observed.broker.connect();
    let topic = create_topic(&mut client, "limited", 3);
    client.produce(&topic, 2, Batch::value("unread").bytes());
    ["a", "b"].into_iter().for_each(|group| commit_all(&mut client, group, &topic, 3));
    await_leaders(&mut client, "__consumer_offsets", 5);
    let scrape = observed.scrape();
    for family in ["kafka_log_log_size", "kafka_topic_partition_leader", "kafka_consumergroup_lag"]
    {
        assert_eq!(scrape.of(family).count(), 3, "{family}");
    }
    for (series, expected) in [
        (r#"kelda_metrics_omitted_partitions{kind="replica"}"#, 5.0),
        (r#"kelda_metrics_omitted_partitions{kind="group"}"#, 3.0),
        ("kafka_server_replicamanager_partitioncount", 8.0),
        ("kafka_coordinator_group_groupmetadatamanager_numoffsets", 6.0),
        (&format!(r#"kafka_consumergroup_lag_sum{{consumergroup="b",topic="{topic}"}}"#), 1.0),
    ] {
        assert_eq!(scrape.value(series), Some(expected), "{series}");
    }
}

#[test]
fn clients_that_do_not_read_a_large_page_block_no_health_check_and_no_other_scrape() {
    let observed = Observed::start_with(&[("offsets.topic.num.partitions", "1")]);
    let mut client = observed.broker.connect();
    let topic = create_topic(&mut client, "wide", 10);
    // Long group ids make the page larger than the buffers of a socket.
    let groups = (0..20).map(|number| format!("{number}{}", "g".repeat(30_000)));
    groups.for_each(|group| commit_all(&mut client, &group, &topic, 10));
    let _silent = [(); 2].map(|()| {
        let mut stream = TcpStream::connect(&observed.admin).expect("a connection");
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n").expect("a request");
        stream.read_exact(&mut [0]).expect("the start of a response");
        stream
    });
    for path in ["/readyz", "/healthz", "/livez"] {
        assert_eq!(get(&observed.admin, path).expect("a response").status, 200, "{path}");
    }
    let complete = || get(&observed.admin, "/metrics").ok().filter(|it| it.status == 200);
    let page = wait_for(LIMIT, complete).expect("a page");
    assert!(page.head.contains("transfer-encoding: chunked"), "{}", page.head);
    let lags = page.body.lines().filter(|line| line.starts_with("kafka_consumergroup_lag{"));
    assert_eq!(lags.count(), 200);
    assert!(page.body.contains("\nkelda_scrape_duration_seconds_count "));
}

#[test]
fn a_known_load_gives_known_numbers() {
    let observed = Observed::start();
    let mut client = observed.broker.connect();
    let topic = create_topic(&mut client, "metrics", 2);
    let idle = observed.scrape();
    let of_topic = |name: &str| format!("{name}{{topic=\"{topic}\"}}");
    let messages = "kafka_server_brokertopicmetrics_messagesin_total";
    assert_eq!(idle.value(&of_topic(messages)), None, "before the first record");
    let before = |name: &str| idle.value(name).unwrap_or(0.0);

    // Ten seconds old, by its own account.
    let now = std::time::SystemTime::now();
    let now = now.duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_millis();
    let old = i64::try_from(now).expect("fits") - 10_000;
    let batch = Batch::of((0..5).map(|_| Record::value("value").at(old)).collect()).bytes();
    for _ in 0..3 {
        assert_eq!(client.produce(&topic, 0, batch.clone()).error_code, 0);
    }
    let mut broken = batch.clone();
    *broken.last_mut().expect("bytes") ^= 1;
    assert_eq!(client.produce(&topic, 0, broken).error_code, 2);
    assert_eq!(client.fetch(&topic, 0, 0).error_code, 0);
    commit(&mut client, "readers", &topic, 10);

    let scrape = observed.scrape();
    let produced = 3.0 * batch.len() as f64;
    let partition = |name: &str| format!("{name}{{partition=\"0\",topic=\"{topic}\"}}");
    let group = |name: &str| {
        format!("{name}{{consumergroup=\"readers\",partition=\"0\",topic=\"{topic}\"}}")
    };
    let bytes_in = "kafka_server_brokertopicmetrics_bytesin_total";
    let bytes_out = "kafka_server_brokertopicmetrics_bytesout_total";
    let requests = "kafka_server_brokertopicmetrics_totalproducerequests_total";
    for (series, due) in [
        (of_topic(messages), 15.0),
        (of_topic(bytes_in), produced),
        (of_topic(bytes_out), produced),
        (of_topic(requests), 4.0),
        (of_topic("kafka_server_brokertopicmetrics_totalfetchrequests_total"), 1.0),
        ("kafka_server_brokertopicmetrics_invalidmessagecrcrecords_total".to_owned(), 1.0),
        (bytes_out.to_owned(), before(bytes_out) + produced),
        (partition("kafka_log_log_logendoffset"), 15.0),
        (partition("kafka_log_log_logstartoffset"), 0.0),
        (partition("kafka_log_log_size"), produced),
        (partition("kafka_log_log_numlogsegments"), 1.0),
        (partition("kafka_topic_partition_current_offset"), 15.0),
        (format!("kafka_topic_partitions{{topic=\"{topic}\"}}"), 2.0),
        (group("kafka_consumergroup_current_offset"), 10.0),
        (group("kafka_consumergroup_lag"), 5.0),
        (
            format!("kafka_consumergroup_lag_sum{{consumergroup=\"readers\",topic=\"{topic}\"}}"),
            5.0,
        ),
        ("kafka_server_kafkaserver_brokerstate".to_owned(), 3.0),
        ("kafka_controller_kafkacontroller_activecontrollercount".to_owned(), 1.0),
        ("kafka_controller_kafkacontroller_offlinepartitionscount".to_owned(), 0.0),
        ("kafka_log_logmanager_offlinelogdirectorycount".to_owned(), 0.0),
        ("kafka_coordinator_group_groupmetadatamanager_numgroups".to_owned(), 1.0),
        (
            "kafka_network_requestmetrics_errors_total{error=\"CORRUPT_MESSAGE\",request=\"Produce\"}"
                .to_owned(),
            1.0,
        ),
        (
            "kafka_network_requestmetrics_errors_total{error=\"NONE\",request=\"Produce\"}".to_owned(),
            3.0,
        ),
        ("kelda_request_duration_seconds_count{request=\"Produce\"}".to_owned(), 4.0),
        ("kafka_network_requestmetrics_totaltimems_count{request=\"Fetch\"}".to_owned(), 1.0),
    ] {
        assert_eq!(scrape.value(&series), Some(due), "{series}");
    }
    // Totals stand beside the topics; what the coordinator wrote is in them.
    let own = scrape.value(&format!("{messages}{{topic=\"__consumer_offsets\"}}"));
    assert_eq!(own, Some(1.0));
    assert_eq!(scrape.value(messages), Some(before(messages) + 16.0));
    let age = format!(
        "kafka_consumergroup_group_lag_seconds{{group=\"readers\",partition=\"0\",topic=\"{topic}\"}}"
    );
    let age = scrape.value(&age).expect("an age");
    assert!((10.0..100.0).contains(&age), "{age}");
    let quantile =
        "kafka_network_requestmetrics_totaltimems{quantile=\"0.999\",request=\"Produce\"}";
    assert!(scrape.value(quantile).is_some_and(|ms| ms > 0.0 && ms < 60_000.0));
    let engine = scrape.of("kelda_disk_engine_info").next().expect("an engine").0.to_owned();
    assert!(engine.contains("engine=\"uring\"") || !engine.contains("reason=\"\""), "{engine}");
}

#[test]
fn records_that_are_converted_are_counted() {
    let observed = Observed::start();
    let mut client = observed.broker.connect();
    let topic = create_topic_with(&mut client, "conversions", 1, &[("compression.type", "gzip")]);
    let batch = Batch::of((0..5).map(|_| Record::value("value")).collect());
    assert_eq!(client.produce(&topic, 0, batch.bytes()).error_code, 0);
    // Fetch version 2, whose consumers read the format of magic 1.
    let mut body = [-1_i32, 0, 1, 1].map(i32::to_be_bytes).concat();
    body.extend(i16::try_from(topic.len()).expect("short").to_be_bytes());
    body.extend(topic.as_bytes());
    // One partition, 0, from offset 0, up to 1 MiB.
    body.extend([1, 0, 0, 0, 1 << 20].map(i32::to_be_bytes).concat());
    client.send_body(1, 2, 1, &body).expect("sends");
    assert!(client.read_frame().expect("an answer").len() > 100);
    let scrape = observed.scrape();
    for name in ["producemessageconversions", "fetchmessageconversions"] {
        let name = format!("kafka_server_brokertopicmetrics_{name}_total");
        assert_eq!(scrape.value(&name), Some(5.0));
        assert_eq!(scrape.value(&format!("{name}{{topic=\"{topic}\"}}")), Some(5.0));
    }
}

#[test]
fn each_dialect_alone_has_all_that_its_dashboards_ask_for() {
    let expected = Expected::all();
    for dialect in ["jmx", "exporter", "confluent", "strimzi", "reporter", "msk"] {
        let observed = Observed::start_with(&[("kelda.metrics.dialects", dialect)]);
        let mut client = observed.broker.connect();
        let topic = load::touch(&mut client);
        let scrape = observed.scrape();
        let due = expected.iter().filter(|due| due.dialects.contains(&dialect));
        let missing: Vec<String> = due.filter_map(|due| due.find(&scrape, &topic).err()).collect();
        assert!(missing.is_empty(), "{dialect}: {missing:#?}");
    }
}

#[test]
fn dialects_stand_beside_each_other_with_the_same_numbers() {
    let dialects = "jmx,confluent,strimzi,reporter,msk";
    let observed = Observed::start_with(&[("kelda.metrics.dialects", dialects)]);
    let mut client = observed.broker.connect();
    let topic = load::touch(&mut client);
    let scrape = observed.scrape();
    assert_eq!(scrape.of("kafka_topic_partitions").count(), 0, "exporter was not asked for");
    let topics = "kafka_server_brokertopicmetrics_messagesin";
    for series in [
        format!("{topics}_total{{topic=\"{topic}\"}}"),
        format!("{topics}persec{{topic=\"{topic}\"}}"),
        format!("{topics}persec_total{{topic=\"{topic}\"}}"),
        format!(
            "kafka_server_BrokerTopicMetrics_Count{{name=\"MessagesInPerSec\",topic=\"{topic}\"}}"
        ),
    ] {
        assert_eq!(scrape.value(&series), Some(20.0), "{series}");
    }
}

#[test]
fn connections_are_told_by_the_software_of_their_clients() {
    let observed = Observed::start();
    let (mut named, mut unnamed) = (observed.broker.connect(), observed.broker.connect());
    assert_eq!(unnamed.call(0, &ApiVersionsRequest::default()).error_code, 0);
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text("librdkafka"))
        .with_client_software_version(text("2.16.0"));
    assert_eq!(named.call(3, &request).error_code, 0);
    let connections = |name: &str, version: &str| {
        let scrape = observed.scrape();
        let series = scrape.of("kafka_server_socket_server_metrics_connections_software");
        let software = format!("clientSoftwareName=\"{name}\",clientSoftwareVersion=\"{version}\"");
        series.filter(|(series, _)| series.contains(&software)).map(|(_, count)| count).sum::<f64>()
    };
    assert_eq!(connections("librdkafka", "2.16.0"), 1.0);
    // The broker may not yet have seen the end of the connection that waited for its start.
    let unknown = || connections("unknown", "unknown");
    assert!(wait_for(LIMIT, || (unknown() == 1.0).then_some(())).is_some(), "{}", unknown());
}

#[test]
fn an_idle_brokers_metadata_does_not_age() {
    let observed = Observed::start();
    let end = "kafka_server_raft_metrics_high_watermark";
    let begin = observed.scrape().value(end).expect("an end");
    // Nobody asks for anything: these are the records of an idle controller.
    let later = wait_for(LIMIT, || {
        let scrape = observed.scrape();
        (scrape.value(end)? >= begin + 3.0).then_some(scrape)
    });
    let later = later.expect("the log goes on");
    let end = later.value(end).expect("an end");
    for applied in [
        "kafka_controller_kafkacontroller_lastappliedrecordoffset",
        "kafka_server_broker_metadata_metrics_last_applied_record_offset",
    ] {
        assert_eq!(later.value(applied), Some(end - 1.0), "{applied}");
    }
    let age = later.value("kafka_controller_kafkacontroller_lastappliedrecordlagms");
    assert!(age.is_some_and(|age| age < 10_000.0), "{age:?}");
}

#[test]
fn health_checks_follow_the_broker() {
    let mut observed = Observed::start();
    for path in ["/readyz", "/healthz", "/livez"] {
        assert_eq!(get(&observed.admin, path).expect("an answer").status, 200, "{path}");
    }
    let news = || get(&observed.admin, "/readyz/news").expect("an answer").status;
    assert_eq!([news(), news()], [200, 204], "that it is ready is news once");
    assert!(get(&observed.admin, "/").expect("an answer").body.contains("/metrics"));
    assert_eq!(get(&observed.admin, "/nothing").expect("an answer").status, 404);
    observed.broker.stop();
    assert!(get(&observed.admin, "/livez").is_err());
}

#[test]
fn connections_that_ask_for_nothing_hold_nobody_up_for_ever() {
    let observed = Observed::start();
    let pid = observed.broker.pid().expect("it runs");
    let files = || std::fs::read_dir(format!("/proc/{pid}/fd")).expect("readable").count();
    let before = files();
    let idle: Vec<_> = (0..40).filter_map(|_| TcpStream::connect(&observed.admin).ok()).collect();
    assert_eq!(idle.len(), 40, "they connect");
    // The broker takes a bounded number of them: 32, give or take what the start still had open.
    let taken = wait_for(LIMIT, || (files() >= before + 24).then_some(()));
    assert!(taken.is_some(), "{} of {before}", files());
    let bounded = wait_for(LIMIT, || (files() < before + 38).then_some(()));
    assert!(bounded.is_some(), "{} of {before}", files());
    // The oldest give way: who asks is answered while the others still wait.
    assert_eq!(get(&observed.admin, "/livez").expect("an answer").status, 200);
    drop(idle);
}

#[test]
fn errors_are_counted_and_a_client_cannot_make_series() {
    let observed = Observed::start();
    let mut client = observed.broker.connect();
    let topic = create_topic(&mut client, "errors", 1);
    let request = fetch_request(&topic, 0, 0).with_session_id(77).with_session_epoch(5);
    assert_eq!(client.call(12, &request).error_code, 70);
    for version in [9_000, 20_000, i16::MAX] {
        client.send_body(18, version, 2, &[]).expect("sent");
        client.read_frame().expect("an answer in version 0");
    }
    let scrape = observed.scrape();
    let errors = "kafka_network_requestmetrics_errors_total";
    for (series, due) in [
        (format!("{errors}{{error=\"FETCH_SESSION_ID_NOT_FOUND\",request=\"Fetch\"}}"), 1.0),
        (format!("{errors}{{error=\"UNSUPPORTED_VERSION\",request=\"ApiVersions\"}}"), 3.0),
    ] {
        assert_eq!(scrape.value(&series), Some(due), "{series}");
    }
    let versions = scrape.of("kafka_network_requestmetrics_requests_total");
    let versions = versions.filter(|(series, _)| series.contains("\"ApiVersions\""));
    assert!(versions.count() <= 6);
}

#[test]
fn lag_goes_by_the_brokers_clock_where_it_stamps_records() {
    let observed = Observed::start();
    let mut client = observed.broker.connect();
    let topic = create_topic_with(
        &mut client,
        "stamped",
        1,
        &[("message.timestamp.type", "LogAppendTime")],
    );
    // By their own account from 1970.
    assert_eq!(client.produce(&topic, 0, Batch::value("x").bytes()).error_code, 0);
    commit(&mut client, "readers", &topic, 0);
    let age = format!(
        "kafka_consumergroup_group_lag_seconds{{group=\"readers\",partition=\"0\",topic=\"{topic}\"}}"
    );
    let age = observed.scrape().value(&age).expect("an age");
    assert!((0.0..1000.0).contains(&age), "{age}");
}
