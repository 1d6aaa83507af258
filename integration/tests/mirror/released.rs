//! A mirror that a release has stored continues.

use anyhow::Result;
use integration::harness::release::Release;
use integration::harness::{Broker, wait_for};
use integration::wire::batch::Batch;
use integration::wire::{await_leaders, create_named};
use protocol_compat::ErrorCode;
use serde_json::{Value, json};

use super::clients::{self, first_of};
use super::contents::assert_same;
use super::life::{commit, offset_of, write};
use super::{LIMIT, Site, committed, kelda};

const ARCHIVES: [&str; 2] = ["mirror-source.tar.gz", "mirror.tar.gz"];
const TOPICS: [&str; 2] = ["orders", "promoted"];

/// The source and the mirror, whose data never expires.
fn unstarted() -> [Site; 2] {
    let sites = ["cmVsZWFzZWQtc291cmNlLQ", "cmVsZWFzZWQtbWlycm9yLQ"].map(|id| {
        let lasting = [("log.retention.ms", "-1"), ("offsets.retention.minutes", "2147483647")];
        Site::new(Broker::configured, &[&lasting[..], &[("kelda.cluster.id", id)]].concat())
    });
    sites[1].point_at(&sites[0].address(), "");
    sites
}

fn record(release: Release) -> Result<()> {
    let mut sites = unstarted();
    sites.iter_mut().for_each(|site| site.broker.start_again());
    let [source, mirror] = &sites;
    for topic in TOPICS {
        create_named(&mut source.client(), topic, 1, &[]);
        write(source, topic, &["first", "second"]);
    }
    commit(source, "readers", 1);
    mirror.run("mirror create old");
    mirror.await_copy();
    mirror.run("mirror promote old --topics promoted --quiet 0.2s");
    for (site, archive) in sites.iter_mut().zip(ARCHIVES).rev() {
        site.broker.stop();
        release.pack(archive, &site.broker.data(), &[])?;
    }
    Ok(())
}

fn continues(release: Release) -> Result<()> {
    if release.is_recording() {
        record(release)?;
    }
    let mut sites = unstarted();
    for (site, archive) in sites.iter_mut().zip(ARCHIVES) {
        release.unpack(archive, &site.broker.data())?;
        site.broker.start_again();
        TOPICS.iter().for_each(|topic| await_leaders(&mut site.client(), topic, 1));
    }
    let [source, mirror] = &sites;
    write(source, "orders", &["third"]);
    commit(source, "readers", 3);
    write(mirror, "promoted", &["third"]);
    let is_copied = || (offset_of(mirror, "readers") == Some(3)).then_some(());
    assert!(wait_for(LIMIT, is_copied).is_some(), "{}", mirror.status());

    let expected = committed(&mut source.client(), "orders", 0);
    assert_eq!(expected.len(), 3);
    for topic in TOPICS {
        assert_eq!(committed(&mut mirror.client(), topic, 0), expected, "{topic}");
    }
    let response = mirror.client().produce("orders", 0, Batch::value("x").bytes());
    assert_eq!(response.error_code, ErrorCode::PolicyViolation.code());
    Ok(())
}

#[test]
fn a_mirror_of_fba3144_continues() -> Result<()> {
    continues(Release("fba3144"))
}

#[test]
fn a_mirror_of_4f824556_continues() -> Result<()> {
    continues(Release("4f824556"))
}

#[test]
fn a_mirror_of_611f73e0_continues() -> Result<()> {
    continues(Release("611f73e0"))
}

/// The phases of a whole mirror, by their names in the status. [`continues`] has `mirroring`.
const PHASES: [&str; 5] = ["promoting", "promoted", "failed_over", "preparing_return", "returning"];

fn archives_of(phase: &str) -> [String; 2] {
    [format!("mirror-{phase}-source.tar.gz"), format!("mirror-{phase}.tar.gz")]
}

fn is_in_phase(mirror: &Site, phase: &str) -> bool {
    mirror.status()["topics"][0]["phase"] == phase
}

#[track_caller]
fn await_phase(mirror: &Site, phase: &str) {
    let found = wait_for(LIMIT, || is_in_phase(mirror, phase).then_some(()));
    assert!(found.is_some(), "not {phase}: {}", mirror.status());
}

/// Starts a change without its command, which would wait for the source.
fn start_change(mirror: &Site, change: &Value) {
    let response = mirror.client().call(1, &controller::mirror::request("old", change));
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
}

/// The source stops first, so that a phase which waits for it cannot end.
fn record_phase(release: Release, phase: &str) -> Result<()> {
    let mut sites = unstarted();
    sites.iter_mut().for_each(|site| site.broker.start_again());
    let [source, mirror] = &mut sites;
    create_named(&mut source.client(), "orders", 1, &[]);
    write(source, "orders", &["first", "second"]);
    commit(source, "readers", 1);
    mirror.run("mirror create old");
    mirror.await_copy();
    assert!(wait_for(LIMIT, || offset_of(mirror, "readers")).is_some());
    if phase != "promoting" {
        let is_failover = phase == "failed_over";
        mirror.run(match is_failover {
            true => "mirror failover old --apply",
            false => "mirror promote old --quiet 0.2s",
        });
        write(mirror, "orders", &["local"]);
    }
    if phase.contains("return") {
        mirror.run("mirror return old --prepare");
        let has_returned =
            || (committed(&mut source.client(), "orders", 0).len() == 3).then_some(());
        assert!(wait_for(LIMIT, has_returned).is_some());
    }
    source.broker.stop();
    if phase == "promoting" {
        start_change(mirror, &json!({"op": "promote", "quiet_ms": 200, "timeout_ms": 600_000}));
    } else {
        write(mirror, "orders", &["last"]);
        commit(mirror, "readers", 4);
    }
    if phase == "returning" {
        start_change(mirror, &json!({"op": "return", "is_final": true}));
    }
    await_phase(mirror, phase);
    mirror.broker.stop();
    pack_both(release, phase, &sites)
}

/// Takes the mirror from its stored phase to the next one in which both sides have the same records.
fn continues_in_phase(release: Release, phase: &str) -> Result<()> {
    if release.is_recording() {
        record_phase(release, phase)?;
    }
    let mut sites = unpack_both(release, phase)?;
    let [source, mirror] = &mut sites;
    mirror.broker.start_again();
    await_leaders(&mut mirror.client(), "orders", 1);
    assert!(is_in_phase(mirror, phase), "not {phase}: {}", mirror.status());
    let all = ["first", "second", "local", "last"];
    let stored = if phase == "promoting" { &all[..2] } else { &all[..] };
    assert_eq!(mirror.client().read_committed("orders", 0), stored, "{phase}");
    source.broker.start_again();
    await_leaders(&mut source.client(), "orders", 1);

    let (kept, offset) = match phase {
        "promoting" => {
            await_phase(mirror, "promoted");
            mirror.run("mirror return old");
            (stored, 1)
        }
        "failed_over" => {
            // The command refuses until the source has responded.
            let resync = || kelda(&mirror.address(), "mirror resync old --topics .*").status;
            assert!(wait_for(LIMIT, || resync().success().then_some(())).is_some());
            mirror.run("mirror resync old --topics .* --apply");
            (&all[..2], 1)
        }
        "returning" => (stored, 4),
        _ => {
            mirror.run("mirror return old");
            (stored, 4)
        }
    };
    await_phase(mirror, "mirroring");
    assert_eq!(offset_of(source, "readers"), Some(offset), "{phase}");
    write(source, "orders", &["new"]);
    mirror.await_copy();
    assert_eq!(source.client().read_committed("orders", 0), [kept, &["new"]].concat(), "{phase}");
    let [theirs, ours] = sites.each_ref().map(|it| committed(&mut it.client(), "orders", 0));
    assert_eq!(ours, theirs, "{phase}");
    Ok(())
}

#[test]
fn a_mirror_of_4f824556_continues_in_each_phase() -> Result<()> {
    PHASES.into_iter().try_for_each(|phase| continues_in_phase(Release("4f824556"), phase))
}

#[test]
fn a_mirror_of_611f73e0_continues_in_each_phase() -> Result<()> {
    PHASES.into_iter().try_for_each(|phase| continues_in_phase(Release("611f73e0"), phase))
}

/// Records the stopped source and mirror under this name.
fn pack_both(release: Release, name: &str, sites: &[Site; 2]) -> Result<()> {
    let mut all = sites.iter().zip(archives_of(name));
    all.try_for_each(|(site, archive)| release.pack(&archive, &site.broker.data(), &[]))
}

fn unpack_both(release: Release, name: &str) -> Result<[Site; 2]> {
    let sites = unstarted();
    for (site, archive) in sites.iter().zip(archives_of(name)) {
        release.unpack(&archive, &site.broker.data())?;
    }
    Ok(sites)
}

/// A source whose topics have two records each, and a mirror that has promoted `orders`.
fn after_the_first_wave(topics: &[&str]) -> [Site; 2] {
    let mut sites = unstarted();
    sites.iter_mut().for_each(|site| site.broker.start_again());
    let [source, mirror] = &sites;
    for topic in topics {
        create_named(&mut source.client(), topic, 1, &[]);
        write(source, topic, &["first", "second"]);
        clients::commit(&source.router(), "readers", [(first_of(topic), 1)]);
    }
    mirror.run("mirror create old --topics orders");
    mirror.await_copy();
    mirror.run("mirror promote old --quiet 0.2s");
    write(mirror, "orders", &["local"]);
    commit(mirror, "readers", 3);
    sites
}

/// The group has moved for `orders`, and still follows the source for `payments`.
fn continues_between_waves(release: Release) -> Result<()> {
    const WAVES: [&str; 2] = ["orders", "payments"];
    if release.is_recording() {
        let mut sites = after_the_first_wave(&WAVES);
        let mirror = &sites[1];
        mirror.run("mirror alter old --topics orders|payments");
        mirror.await_status("Following: group readers has the source's offsets in payments");
        sites.iter_mut().rev().for_each(|site| site.broker.stop());
        pack_both(release, "waves", &sites)?;
    }
    let mut sites = unpack_both(release, "waves")?;
    for site in &mut sites {
        site.broker.start_again();
        WAVES.iter().for_each(|topic| await_leaders(&mut site.client(), topic, 1));
    }
    let [source, mirror] = &sites;
    write(source, "payments", &["third"]);
    clients::commit(&source.router(), "readers", WAVES.map(|topic| (first_of(topic), 2)));
    mirror.run("mirror promote old --quiet 0.2s --accept group-offsets");
    assert_same(&source.router(), &mirror.router(), "payments");
    assert_eq!(mirror.client().read_committed("payments", 0), ["first", "second", "third"]);
    assert_eq!(offset_of(mirror, "readers"), Some(3), "the offset of the first wave");
    Ok(())
}

#[test]
fn a_mirror_of_611f73e0_continues_between_waves() -> Result<()> {
    continues_between_waves(Release("611f73e0"))
}

/// The source stops before the translation, so that the return cannot end.
fn record_translation(release: Release) -> Result<()> {
    let mut sites = after_the_first_wave(&["orders"]);
    let [source, mirror] = &mut sites;
    write(source, "orders", &["foreign"]);
    let refusal = mirror.fail("mirror return old", 1);
    assert!(refusal.contains("--translate"), "{refusal}");
    source.broker.stop();
    start_change(mirror, &json!({"op": "return", "is_final": true, "translates": true}));
    await_phase(mirror, "returning");
    mirror.broker.stop();
    pack_both(release, "translating", &sites)
}

fn finishes_its_translation(release: Release) -> Result<()> {
    if release.is_recording() {
        record_translation(release)?;
    }
    let mut sites = unpack_both(release, "translating")?;
    let [source, mirror] = &mut sites;
    mirror.broker.start_again();
    await_phase(mirror, "returning");
    source.broker.start_again();
    await_phase(mirror, "mirroring");
    assert_eq!(
        source.client().read_committed("orders", 0),
        ["first", "second", "foreign", "local"]
    );
    assert_eq!(offset_of(source, "readers"), Some(4));
    mirror.await_copy();
    assert_same(&source.router(), &mirror.router(), "orders");
    Ok(())
}

#[test]
fn a_mirror_of_611f73e0_finishes_its_translation() -> Result<()> {
    finishes_its_translation(Release("611f73e0"))
}
