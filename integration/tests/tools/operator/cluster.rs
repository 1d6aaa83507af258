//! The commands that change transactions, feature levels and the place of a replica.

use std::cell::RefCell;

use anyhow::Result;
use integration::harness::{Broker, Kind, eventually};
use integration::wire::create_named;
use integration::wire::transactions::{Generation, Transactional};
use kafka_protocol::messages::{ApiVersionsRequest, DescribeLogDirsRequest};

use super::Operator;

#[test]
fn only_the_transaction_that_was_shown_is_aborted() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    let operator = Operator::of(&broker.address());
    let open = |topic| {
        let client = &mut broker.connect();
        create_named(client, topic, 1, &[]);
        let mut producer = Transactional::named(client, topic, Generation::First, 600_000);
        producer.write(client, topic, 0, "open");
        RefCell::new(producer)
    };
    let (first, second) = (open("first"), open("second"));
    // An abort appends its marker.
    let end = |topic| eventually(|| broker.connect().try_offset(topic, 0, -1));
    let state = || Ok((first.borrow().state(&mut broker.connect()), end("first")?, end("second")?));
    let (terminate, abort) = ("txn terminate first", "txn abort second 0 --start-offset 0");
    let cases = [
        (terminate, 0, "is aborted, with its records in first"),
        (abort, 0, "would abort the transaction of producer"),
        ("txn terminate absent", 3, "absent"),
        ("txn abort second 0 --start-offset 5", 3, "no open transaction"),
    ];
    operator.dry_runs(&cases, state)?;

    let write = || {
        second.borrow_mut().write(&mut broker.connect(), "second", 0, "not hanging");
        Ok(())
    };
    operator.confirms(abort, "in second-0 are aborted, from offset 0", write, state)?;
    let next_transaction = || {
        let (client, mut producer) = (&mut broker.connect(), first.borrow_mut());
        producer.restart(client);
        producer.write(client, "first", 0, "next");
        Ok(())
    };
    operator.confirms(terminate, "is fenced", next_transaction, state)
}

#[test]
fn feature_levels_rise_only_from_the_levels_that_were_shown() -> Result<()> {
    let mut broker = Broker::configured(Kind::Kelda, &[]);
    broker.format(&["--release-version", "3.9"]);
    broker.start_again();
    let operator = Operator::of(&broker.address());
    let state = || {
        let request = ApiVersionsRequest::default()
            .with_client_software_name("test".into())
            .with_client_software_version("1".into());
        Ok(broker.connect().try_call(3, &request)?.finalized_features)
    };
    let cases = [
        ("cluster features --release 4.1", 0, "would raise metadata.version from 3.9"),
        ("cluster features --set metadata.version=9999", 1, "INVALID_UPDATE_VERSION"),
        ("cluster features", 2, "--release"),
    ];
    operator.dry_runs(&cases, state)?;
    let colleague = || {
        operator.run("cluster features --release 4.0 --execute")?;
        eventually(|| operator.says(0, "cluster features --release 4.0", "no level needs"))
    };
    let raise = "cluster features --release 4.1 --apply";
    operator.confirms(raise, "Raise metadata.version from 3.9", colleague, state)
}

#[test]
fn a_dry_run_leaves_a_replica_in_its_directory() -> Result<()> {
    let disks = tempfile::tempdir()?;
    let paths = ["a", "b"].map(|name| disks.path().join(name).display().to_string());
    let broker = Broker::start_kind(Kind::Kelda, &[("log.dirs", &paths.join(","))]);
    create_named(&mut broker.connect(), "t", 1, &[]);
    let holders = || {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        let mut results = broker.connect().try_call(2, &request)?.results;
        results.retain(|it| it.topics.iter().any(|topic| !topic.partitions.is_empty()));
        Ok(Vec::from_iter(results.iter().map(|it| it.log_dir.to_string())))
    };
    let other = &paths[usize::from(holders()? == paths[..1])];
    let (operator, line) =
        (Operator::of(&broker.address()), format!("broker move-replica 1 t-0 {other}"));
    operator.dry_runs(&[(&line, 0, "Plan: move t-0")], holders)?;
    operator.is_not_asked(&format!("{line} --apply"))?;
    assert_eq!(holders()?, std::slice::from_ref(other));
    Ok(())
}
