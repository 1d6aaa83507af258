//! A mirror from franz-go's kfake, which shares no code with Kafka or Kelda. franz-go's client writes
//! and reads both sides.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::harness::{repository, run, spawn_bound, wait_for};
use integration::wire::router::Router;
use tempfile::TempDir;

use super::Site;
use super::clients::commit;
use super::contents::{Contents, leaders};

/// Includes the first build.
const LIMIT: Duration = Duration::from_secs(300);
const PARTITIONS: i32 = 3;
/// What one `kfake write` adds to each partition, by the third word of a line of `kfake read`.
const WRITTEN: [(&str, usize); 4] =
    [("plain", 25), ("committed", 10), ("aborted", 5), ("marker", 2)];
const OFFSETS_PER_WRITE: i64 = 42;

fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(repository().join("integration/kfake/kfake.sh"));
    command.args(arguments);
    command
}

/// Three brokers, each of which leads one partition of `orders`. Killed when dropped.
struct Kfake {
    child: Child,
    addresses: String,
}

impl Kfake {
    fn start() -> Result<Self> {
        run(&program(&[]), LIMIT).context("kfake is built")?;
        let folder = TempDir::new()?;
        let file = folder.path().join("addresses");
        let child = spawn_bound(program(&["serve"]).arg(&file))?;
        let mut kfake = Self { child, addresses: String::new() };
        let addresses = wait_for(LIMIT, || match kfake.child.try_wait() {
            Ok(None) => fs::read_to_string(&file).ok().map(Some),
            _ => Some(None),
        });
        kfake.addresses = addresses.flatten().context("kfake does not listen")?;
        let led = leaders(&Router::new(kfake.addresses.split(',').map(str::to_owned).collect()))?;
        let is_spread = led.iter().all(|it| it.0.starts_with("127.0.0.1:") && it.1.len() == 1);
        ensure!(led.len() == 3 && is_spread, "{led:?}");
        Ok(kfake)
    }
}

impl Drop for Kfake {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Writes records, and commits the group `billing` among them.
fn work(address: &str, tag: &str, offset: i64) -> Result<()> {
    run(&program(&["write", address, tag]), LIMIT)?;
    let offsets = (0..PARTITIONS).map(|it| (("orders".to_owned(), it), offset + i64::from(it)));
    let cluster = Router::new(vec![address.to_owned()]);
    commit(&cluster, "billing", offsets);
    // The markers follow the response to EndTxn.
    let is_stable = wait_for(LIMIT, || {
        let contents = Contents::read(&cluster, "");
        contents.committed.values().all(|it| it.end % OFFSETS_PER_WRITE == 0).then_some(())
    });
    is_stable.context("a transaction stays open")
}

/// Both sides have what `writes` calls of [`work`] have written, the last with this offset.
fn assert_exact(sides: [&str; 2], writes: usize, offset: i64) -> Result<()> {
    for level in ["committed", "uncommitted"] {
        let [theirs, ours] = sides.map(|it| run(&program(&["read", it, level]), LIMIT));
        let (theirs, ours) = (theirs?, ours?);
        assert_eq!(theirs, ours, "{level}");
        let words = |index| ours.lines().filter_map(move |it| it.split(' ').nth(index));
        for (kind, count) in WRITTEN {
            let count = if (kind, level) == ("aborted", "committed") { 0 } else { count };
            let found = words(2).filter(|it| *it == kind).count();
            assert_eq!(found, count * writes * usize::try_from(PARTITIONS)?, "{level}: {kind}");
        }
        assert_eq!(BTreeSet::from_iter(words(3).filter(|it| it.starts_with("codec="))).len(), 5);
    }
    for side in sides {
        let contents = Contents::read(&Router::new(vec![side.to_owned()]), "");
        for log in contents.committed.values().chain(contents.uncommitted.values()) {
            assert_eq!(log.start..log.end, 0..OFFSETS_PER_WRITE * i64::try_from(writes)?, "{side}");
        }
        let offsets = Vec::from_iter(contents.offsets.iter().map(|it| (&*it.0.0, *it.1)));
        assert_eq!(offsets, [0, 1, 2].map(|it| ("billing", offset + it)), "{side}");
    }
    Ok(())
}

#[test]
fn a_mirror_from_kfake_is_exact_there_and_back() -> Result<()> {
    let (kfake, mirror) = (Kfake::start()?, Site::start(&[]));
    let (source, own) =
        (kfake.addresses.split(',').next().context("an address")?, mirror.address());
    let sides = [source, &own];
    mirror.point_at(&kfake.addresses, "");
    work(source, "before", 7)?;
    let said = mirror.run("mirror create old --acls=false");
    assert!(said.contains("Source: cluster kfake, 3 brokers"), "{said}");
    mirror.await_copy();
    assert_exact(sides, 1, 7)?;

    work(source, "during", 50)?;
    mirror.await_copy();
    let said = mirror.run("mirror verify old");
    assert!(said.contains("Verified 3 partitions"), "{said}");
    mirror.run("mirror promote old --quiet 0.1s");
    assert_exact(sides, 2, 50)?;

    work(&own, "promoted", 100)?;
    mirror.run("mirror return old");
    assert_exact(sides, 3, 100)?;

    work(source, "returned", 150)?;
    mirror.await_copy();
    mirror.run("mirror verify old");
    assert_exact(sides, 4, 150)
}
