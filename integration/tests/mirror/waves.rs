//! A migration from three Kafka brokers in three waves, and a return during their rolling restart.
//!
//! `KELDA_TEST_MIRROR_TOPICS` and `KELDA_TEST_MIRROR_ACLS` set the size.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Controllers, eventually, kafka_nodes, retry_write, wait_for};
use integration::wire::Client;
use integration::wire::batch::TRANSACTIONAL;
use integration::wire::router::{Router, create_request, success};
use integration::wire::transactions::{Generation, Transactional};
use kafka_protocol::messages::CreateTopicsRequest;

use super::clients::{AUTHORIZER, append, commit, create_acls, first_of, numbered};
use super::contents::{Acl, Contents, Place, assert_same, await_acls, leaders, list_offsets};
use super::{LIMIT, Site, kelda, text};

const WAVES: [&str; 3] = ["w1-", "w2-", "w3-"];
/// The topic with transactions. It moves with the first wave.
const LEDGER: &str = "w1-ledger";
const LEDGER_PARTITIONS: i32 = 16;
/// Enough for the return to last beyond the first restart.
const ROUNDS: usize = 120;
const GROUP: i8 = 3;
const PREFIXED: i8 = 4;

const KAFKA: [(&str, &str); 9] = [
    ("auto.create.topics.enable", "false"),
    ("offsets.topic.replication.factor", "3"),
    ("transaction.state.log.replication.factor", "3"),
    ("transaction.state.log.min.isr", "2"),
    ("min.insync.replicas", "2"),
    ("log.index.size.max.bytes", "16384"),
    ("log.cleaner.dedupe.buffer.size", "4194304"),
    ("log.retention.check.interval.ms", "300000"),
    // A broker that is starved of CPU time must not be fenced.
    ("broker.session.timeout.ms", "30000"),
];
/// The topics take these in turn.
const CONFIGS: [&[(&str, &str)]; 4] = [
    &[],
    &[("retention.ms", "-1"), ("max.message.bytes", "123456")],
    &[("cleanup.policy", "compact"), ("min.compaction.lag.ms", "3600000")],
    &[("segment.bytes", "2097152"), ("retention.bytes", "1073741824")],
];

fn size(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |it| it.parse().expect("a number"))
}

fn ledger() -> impl Iterator<Item = Place> {
    (0..LEDGER_PARTITIONS).map(|index| (LEDGER.to_owned(), index))
}

/// Group N reads topic N of every wave.
fn group_of(topic: &str) -> String {
    format!("group-{}", &topic[WAVES[0].len()..])
}

fn start_kafka() -> (Vec<Broker>, Router) {
    let mut nodes = kafka_nodes("", Controllers::Combined, &[&KAFKA[..], &AUTHORIZER].concat());
    nodes.iter_mut().for_each(Broker::spawn);
    nodes.iter_mut().for_each(Broker::wait_until_served);
    let cluster = Router::new(nodes.iter().map(Broker::address).collect()).with_timeout(LIMIT);
    let is_whole = || cluster.metadata().ok().filter(|it| it.brokers.len() == nodes.len());
    assert!(wait_for(LIMIT, is_whole).is_some());
    (nodes, cluster)
}

/// Waits until each partition is served, and has all its replicas in sync.
fn await_in_sync(kafka: &Router, partitions: usize) -> Result<()> {
    let check = || {
        kafka.all_in_sync()?;
        let mut served = 0;
        for (address, mut places) in leaders(kafka)? {
            places.retain(|(topic, _)| !topic.starts_with("__"));
            served += list_offsets(&mut Client::connect(&address)?, &places, -1)?.len();
        }
        ensure!(served == partitions, "{served} of {partitions} partitions are served");
        Ok(())
    };
    wait_for(LIMIT * 3, || check().ok()).map_or_else(check, Ok)
}

/// Returns the number of partitions.
fn create_topics(kafka: &Router, topics: &[String]) -> Result<usize> {
    let replicas: [&[i32]; 3] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
    let spread = Vec::from_iter(ledger().zip(replicas.into_iter().cycle()).map(|it| it.1));
    let mut all = create_request(LEDGER, &spread, &[]).topics;
    for (number, topic) in topics.iter().enumerate() {
        let (replicas, configs) = (replicas[number / 3 % 3], CONFIGS[number % CONFIGS.len()]);
        all.extend(create_request(topic, &[replicas], configs).topics);
    }
    for chunk in all.chunks(200) {
        let request = CreateTopicsRequest::default().with_topics(chunk.to_vec());
        let response = kafka.any()?.try_call(7, &request.with_timeout_ms(100_000))?;
        response.topics.iter().try_for_each(|it| success("CreateTopics", it.error_code))?;
    }
    let partitions = topics.len() + spread.len();
    await_in_sync(kafka, partitions).map(|()| partitions)
}

/// Literal ACLs on the topics, one on each group, and a prefixed one for each wave.
fn source_acls(topics: &[String], count: usize) -> BTreeSet<Acl> {
    let literal = topics.iter().cycle().take(count).enumerate();
    let literal = literal.map(|(number, it)| Acl::numbered(Acl::TOPIC, it, number / topics.len()));
    let groups = topics.iter().map(|it| Acl::numbered(GROUP, &group_of(it), 0));
    let prefixed =
        WAVES.map(|it| Acl { pattern_type: PREFIXED, ..Acl::numbered(Acl::TOPIC, it, count) });
    literal.chain(groups).chain(prefixed).collect()
}

/// The literal ACLs that stand for `acls` on some topics and on their groups.
fn copied_acls(acls: &BTreeSet<Acl>, topics: &[&str]) -> BTreeSet<Acl> {
    let names = BTreeSet::from_iter(topics.iter().flat_map(|it| [it.to_string(), group_of(it)]));
    let mut copied = BTreeSet::new();
    for acl in acls {
        if acl.pattern_type == PREFIXED {
            let covered = names.iter().filter(|it| it.starts_with(&acl.name));
            let literal = Acl { pattern_type: Acl::LITERAL, ..acl.clone() };
            copied.extend(covered.map(|it| Acl { name: it.clone(), ..literal.clone() }));
        } else if names.contains(&acl.name) {
            copied.insert(acl.clone());
        }
    }
    copied
}

/// Appends to each topic, and commits an offset within the new records for its group.
fn work(cluster: &Router, topics: &[&str], producer: &str) {
    let batches = topics.iter().map(|it| (first_of(it), numbered(producer, 0..5)));
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for ((place, offset), read) in append(cluster, None, batches).into_iter().zip((1..=5).cycle()) {
        groups.entry(group_of(&place.0)).or_default().push((place, offset + read));
    }
    groups.into_iter().for_each(|(group, offsets)| commit(cluster, &group, offsets));
}

/// In each round, every partition of the ledger gets a plain record and two overlapping
/// transactions. A third of those are aborted. Returns the committed records of one partition.
fn transact(cluster: &Router, site: &str, rounds: usize) -> Result<usize> {
    let start = |id: String| -> Result<_> {
        let mut coordinator = retry_write(|| cluster.coordinator(1, &id))?;
        let producer = Transactional::named(&mut coordinator, &id, Generation::Second, 600_000);
        Ok((producer, coordinator))
    };
    let mut producers = [start(format!("{site}-a"))?, start(format!("{site}-b"))?];
    let mut committed = 0;
    for round in 0..rounds {
        let plain = numbered(&format!("{site}-plain"), round..round + 1);
        let offsets = append(cluster, None, ledger().map(|it| (it, plain.clone())));
        if round % 10 == 1 {
            // Every other group stands at the last round's marker.
            let back = i64::from(round % 20 == 1);
            let offsets = offsets.into_iter().map(|(place, offset)| (place, offset - back));
            commit(cluster, &format!("{site}-reader-{round}"), offsets);
        }
        let commits = [round % 3 != 0, round % 3 != 1];
        for ((producer, _), commits) in producers.iter().zip(commits) {
            let name = if commits { &producer.id } else { "aborted" };
            let mut batch = numbered(name, 2 * round..2 * round + 2);
            batch.attributes = TRANSACTIONAL;
            let batch = batch.from_producer(producer.producer_id, producer.epoch, 0);
            append(cluster, Some(&producer.id), ledger().map(|it| (it, batch.clone())));
        }
        for ((producer, coordinator), commits) in producers.iter_mut().zip(commits) {
            producer.end(coordinator, commits);
            committed += 2 * usize::from(commits);
        }
    }
    Ok(rounds + committed)
}

/// Returns how many brokers were stopped while the command ran, and whether it needed `--translate`.
fn return_during_restarts(
    mirror: &Site,
    nodes: &mut [Broker],
    kafka: &Router,
    partitions: usize,
) -> Result<(usize, bool)> {
    let end = || kafka.leader(LEDGER, 0)?.try_offset(LEDGER, 0, -1);
    let (cut, address) = (eventually(end)?, mirror.address());
    // Not scoped: after a failure, the command ends only when the brokers are dropped.
    let command = std::thread::spawn(move || kelda(&address, "mirror return old"));
    let has_begun = || (command.is_finished() || end().is_ok_and(|it| it > cut)).then_some(());
    wait_for(LIMIT, has_begun).context("the return writes nothing")?;
    let mut overlaps = 0;
    for node in nodes {
        overlaps += usize::from(!command.is_finished());
        node.stop();
        node.start_again();
        await_in_sync(kafka, partitions)?;
    }
    let has_ended = wait_for(LIMIT * 3, || command.is_finished().then_some(()));
    has_ended.with_context(|| text(&kelda(&mirror.address(), "mirror status old")))?;
    let output = command.join().expect("no panic");
    let translates = output.status.code() == Some(1) && text(&output).contains("--translate");
    ensure!(output.status.success() || translates, "{}", text(&output));
    if translates {
        mirror.run("mirror return old --translate --accept late-records");
    }
    Ok((overlaps, translates))
}

#[test]
fn three_waves_are_exact_and_return_while_kafka_restarts() -> Result<()> {
    let (start, count) = (Instant::now(), size("KELDA_TEST_MIRROR_TOPICS", 12));
    let report = |step: &str| println!("{:>4} s: {step}", start.elapsed().as_secs());
    let topics = Vec::from_iter((0..count).map(|it| format!("{}{:04}", WAVES[it % 3], it / 3)));
    let topics_of = |waves: &[&str]| {
        let names = topics.iter().map(String::as_str);
        Vec::from_iter(names.filter(|name| waves.iter().any(|it| name.starts_with(it))))
    };
    let ((mut nodes, kafka), mirror) = (start_kafka(), Site::start(&AUTHORIZER));
    let here = mirror.router();
    mirror.point_at(&Vec::from_iter(nodes.iter().map(Broker::address)).join(","), "");
    let partitions = create_topics(&kafka, &topics)?;
    let acls = source_acls(&topics, size("KELDA_TEST_MIRROR_ACLS", 240));
    create_acls(&kafka, &acls)?;
    await_acls(&kafka, &acls);
    work(&kafka, &topics_of(&WAVES), "first");
    let mut committed = transact(&kafka, "kafka", 3)?;
    report(&format!("Kafka has {} topics and {} ACLs", count + 1, acls.len()));

    let mut moved = Vec::<Contents>::new();
    for (number, wave) in (1..).zip(WAVES) {
        let verb = if number == 1 { "create old --acls" } else { "alter old" };
        mirror.run(&format!("mirror {verb} --min-isr=false --topics w[1-{number}]-.*"));
        // The groups have moved with the first wave, and still read the other waves at Kafka.
        work(&kafka, &topics_of(&WAVES[number - 1..]), &format!("during-{number}"));
        mirror.await_copy();
        mirror.run("mirror verify old");
        mirror.run("mirror promote old --quiet 0.5s");
        assert_same(&kafka, &here, wave);
        let copied = [topics_of(&WAVES[..number]), vec![LEDGER]].concat();
        await_acls(&here, &copied_acls(&acls, &copied));
        for (before, wave) in moved.iter().zip(WAVES) {
            before.compare(&Contents::read(&here, wave)).context("an earlier wave has changed")?;
        }
        work(&here, &topics_of(&[wave]), "moved");
        moved.push(Contents::read(&here, wave));
        // The next wave must not bring this along.
        create_acls(&kafka, [&Acl::numbered(Acl::TOPIC, copied[number - 1], usize::MAX)])?;
        report(&format!("wave {number} is exact"));
    }

    committed += transact(&here, "kelda", ROUNDS)?;
    let left = Contents::read(&here, "");
    report("the clients have stopped");
    let (overlaps, translates) = return_during_restarts(&mirror, &mut nodes, &kafka, partitions)?;
    report(&format!("returned during {overlaps} of 3 restarts; translation needed: {translates}"));
    let returned = Contents::read(&kafka, "");
    left.compare_returned(&returned)?;
    if !translates {
        left.compare(&returned)?;
    }
    for place in ledger() {
        let values = returned.committed[&place].values_from(0);
        assert_eq!(values.len(), committed, "{place:?}");
        assert!(!values.iter().any(|it| it.starts_with("aborted")), "{place:?}");
    }

    work(&kafka, &topics_of(&WAVES), "back");
    mirror.await_copy();
    assert_same(&kafka, &here, "");
    report("the copy follows Kafka again");
    Ok(())
}
