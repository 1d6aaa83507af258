//! The commands that give the prefix to a cluster which has its log directories.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use controller::bootstrap::{BootstrapConfig, METADATA_DIR};
use kelda_config::BrokerConfig;
use kelda_objects::PutMode;
use protocol_compat::ids::{Timestamp, Uuid};
use storage::disk::{FileSystem, OpenMode};
use storage::format::meta_properties::MetaProperties;
use storage::format::names;

use super::{Event, Options, Ownership, Restore};
use crate::owner::{
    self, Claim, LEASE_MAX, Leases, NEW_STORE, Owners, Proof, RECLAIM_FILE, TICKET_FILE,
};
use crate::{Error, format, intact, metadata};

const READ_BYTES: usize = 1 << 20;
/// A broker sees the consent within a renewal, and may then wait for a lease to end.
const RECLAIM_TIME: Duration = LEASE_MAX.saturating_mul(2);

/// Gives the prefix to the cluster of `node`, which runs on copies of log directories. Without
/// [`Options::applies`] it only checks that it could.
///
/// # Errors
/// The node is no broker of the prefix's cluster, the owner is running, or a request failed.
pub async fn take_over(
    config: &BrokerConfig,
    node: &BootstrapConfig,
    options: &Options,
    now: Timestamp,
    observer: &dyn Fn(Event<'_>),
) -> Result<(), Error> {
    let restore = Restore::open(config, options, now, observer)?;
    let (store, fs) = (&restore.store, &*restore.fs);
    let (directory, cluster_id) = restore.broker(node)?;
    let Ownership { generations, leases, .. } = restore.ownership().await?;
    let claim = match generations.last() {
        Some(last) => format::get::<Claim>(store, &owner::key(store, *last)).await?,
        None => match metadata::newest(store, &mut Vec::new()).await? {
            Some((_, backup)) => backup.owner,
            None => return Err(Error::Failed(format!("no cluster owns {store}"))),
        },
    };
    restore.check_cluster(&claim, &cluster_id)?;
    restore.await_silence(&leases).await?;
    observer(Event::Step(
        "topics that only the former owner has will leave the bucket after the retention, but at least \
         seven days: the brokers log their names",
    ));
    if !options.applies {
        return Ok(());
    }
    let generation = leases.generation().unwrap_or(0).max(claim.generation).saturating_add(1);
    let reserved = Claim { generation, cluster_id, token: Uuid::new_v4(), ..Claim::default() };
    let stored = format::create(store, &owner::key(store, generation), reserved.clone()).await?;
    if stored != reserved {
        return Err(Error::failed("another takeover or restore has just taken the prefix"));
    }
    leases.outlast(store).await?;
    let ticket = format::encode(&reserved.token);
    controller::restore::write_state(fs, &directory.join(TICKET_FILE), ticket)
        .map_err(Error::failed)
}

/// Lifts the fence of the running cluster of `node`, if that cluster has held the last lease, and
/// waits for its next lease. Without [`Options::applies`] it only checks that it could.
///
/// # Errors
/// Another copy of the cluster is running or has held a lease since, or a request failed.
pub async fn reclaim(
    config: &BrokerConfig,
    node: &BootstrapConfig,
    options: &Options,
    now: Timestamp,
    observer: &dyn Fn(Event<'_>),
) -> Result<(), Error> {
    let restore = Restore::open(config, options, now, observer)?;
    let (store, fs) = (&restore.store, &*restore.fs);
    let (directory, cluster_id) = restore.broker(node)?;
    let (owners, leases) = (Owners::list(store).await?, Leases::read(store).await?);
    let backup = metadata::newest(store, &mut Vec::new()).await?.map(|it| it.1);
    let (topics, backup) = backup.map(|it| (it.topics(), it.owner)).unzip();
    let generation = leases.generation().max(backup.as_ref().map(|it| it.generation));
    let mut obsolete = Vec::new();
    for it in &owners.generations {
        let key = owner::key(store, *it);
        let claim = intact(format::get::<Claim>(store, &key).await, &mut Vec::new())?;
        claim.iter().try_for_each(|claim| restore.check_cluster(claim, &cluster_id))?;
        if claim.is_none() || Some(*it) > generation && generation.is_some() {
            observer(Event::Step(&format!("{key} is damaged, or of a cluster that never started")));
            obsolete.push((key, claim));
        }
    }
    backup.iter().try_for_each(|claim| restore.check_cluster(claim, &cluster_id))?;
    let wait = if options.is_quick() { Duration::ZERO } else { leases.duration() };
    if !options.is_quick() {
        let step = format!("waiting {} s to confirm that no broker holds a lease", wait.as_secs());
        observer(Event::Step(&step));
    }
    if leases.await_renewal(store, wait).await?.is_some() {
        return Err(Error::Failed(format!(
            "a running cluster holds a lease on {store}: either this cluster is not fenced, or another \
             copy of it owns the prefix"
        )));
    }
    let term = generation.and_then(|it| leases.last_term(it)).unwrap_or_default();
    let proof =
        Proof::read(|name| controller::restore::read_state(fs, &directory.join(name)).ok()?);
    let is_outdated =
        proof.count_of(term.id).is_some_and(|it| Some(&it) < term.counts.get(&config.node_id));
    let topics = topics.into_iter().flatten().map(|(id, _)| id.0);
    let ids = term.members.into_iter().chain(topics).collect();
    if is_outdated
        || proof.has_seen_rival
        || !has_all(fs, &directory.join(METADATA_DIR), ids).map_err(Error::failed)?
    {
        return Err(Error::failed(
            "another copy of this cluster has held the lease, or this node's directories are older \
             than the last lease: try another broker, or see \"Taking a prefix over\" in docs/backup.md",
        ));
    }
    // A broker may have renewed its lease once after the store was emptied.
    let is_unused = backup.is_none() && owners.generations.is_empty();
    if is_unused {
        observer(Event::Step(&format!(
            "{store} has no backup: the cluster starts a new one there, and its earlier remote \
             segments stay unreadable unless you copy them"
        )));
    }
    if !options.applies {
        return Ok(());
    }
    if is_unused {
        store.put(&format::key(store, NEW_STORE), Bytes::new(), PutMode::Overwrite).await?;
    }
    for (key, claim) in obsolete {
        store.delete(&[key]).await?;
        if let Some(claim) = claim {
            format::delete_large(store, &claim.plan_key(store)).await?;
        }
    }
    let current = owners.current_term(store, generation).await?.unwrap_or(term.id);
    controller::restore::write_state(fs, &directory.join(RECLAIM_FILE), format::encode(&current))
        .map_err(Error::failed)?;
    observer(Event::Step("waiting for the cluster's next lease"));
    if leases.await_renewal(store, RECLAIM_TIME).await?.is_none() {
        return Err(Error::Failed(format!(
            "no broker has taken a lease: start node {} if it is stopped, or else read its log",
            config.node_id
        )));
    }
    Ok(())
}

/// Whether the metadata log has all these ids of topics and of brokers' incarnations. They are random,
/// so it has none that another copy of the cluster has chosen since the two diverged.
fn has_all(
    fs: &dyn FileSystem,
    directory: &Path,
    mut ids: BTreeSet<Uuid>,
) -> std::io::Result<bool> {
    let mut buffer = vec![0; READ_BYTES];
    for entry in fs.list(directory)? {
        if ![".log", ".checkpoint"].iter().any(|it| entry.name.ends_with(it)) {
            continue;
        }
        // The running node may have deleted the file.
        let Ok(file) = fs.open(&directory.join(&entry.name), OpenMode::Read) else { continue };
        let mut position = 0;
        while !ids.is_empty() {
            let count = file.read_at(&mut buffer, position)?;
            for bytes in buffer[..count].array_windows() {
                ids.remove(&Uuid::from_bytes(*bytes));
            }
            let Some(step @ 1..) = count.checked_sub(15) else { break };
            position += step as u64;
        }
    }
    Ok(ids.is_empty())
}

impl Restore<'_> {
    /// The metadata directory and the cluster id of a broker that may write to the store.
    fn broker<'a>(&self, node: &'a BootstrapConfig) -> Result<(&'a Path, String), Error> {
        let directory = node.metadata_dir().filter(|_| self.config.roles.broker);
        let directory = directory.filter(|_| !self.tiered.is_read_only).ok_or_else(|| {
            Error::failed("run this command on a broker without kelda.remote.storage.read.only")
        })?;
        let path = directory.join(names::META_PROPERTIES);
        let text = controller::restore::read_state(&*self.fs, &path).map_err(Error::failed)?;
        let cluster_id = text.and_then(|it| Some(MetaProperties::parse(&it).ok()?.cluster_id));
        let unreadable = || Error::Failed(format!("cannot read {}", path.display()));
        Ok((directory, cluster_id.ok_or_else(unreadable)?))
    }

    fn check_cluster(&self, claim: &Claim, cluster_id: &str) -> Result<(), Error> {
        if claim.cluster_id != cluster_id {
            return Err(Error::Failed(format!(
                "{} belongs to cluster {}, but this node to cluster {cluster_id}",
                self.store, claim.cluster_id
            )));
        }
        Ok(())
    }
}
