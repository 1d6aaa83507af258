//! A mirror that a release has stored continues.

use anyhow::Result;
use integration::harness::release::Release;
use integration::harness::{Broker, wait_for};
use integration::wire::batch::Batch;
use integration::wire::{await_leaders, create_named};
use protocol_compat::ErrorCode;

use super::life::{commit, offset_of, write};
use super::{LIMIT, Site, committed};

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
