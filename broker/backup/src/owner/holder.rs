//! How a broker gets and keeps its lease, although a copy of its disks has the same cluster id.
//!
//! The brokers of one running cluster share a *term*, which a conditional put creates. A broker joins
//! the current term if a holder lists its incarnation id, or if it held the term before with the same
//! directory in the same boot. Otherwise it needs a new term, and may create one only if
//!
//! - its disk has recorded its last lease, and no broker of its cluster reports a disk that has not,
//!   so that no other copy has run since, and
//! - all leases have stayed unchanged for their duration, so that no other copy is running.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use controller::MetadataImage;
use kelda_objects::Store;
use protocol_compat::ids::{BrokerId, Uuid};
use protocol_compat::wire::structures;
use storage::mutation::Protection;
use tokio::time::Instant;

use super::leases::{Lease, Leases};
use super::{Claim, Owner, Owners, TICKET_FILE, restore_epoch, tokens};
use crate::{Error, format, metadata};

const PROOF_FILE: &str = ".kelda_lease";
/// A broker waits at least this long for a holder to list it, before it reports that it is fenced.
const PATIENCE_MIN: Duration = Duration::from_secs(5);
const ATTEMPTS_MAX: usize = 256;

structures! {
    struct Term {
        id: Uuid,
        restore_epoch: i32,
        /// The incarnation ids that may join at once. Only a generation's first term has any.
        members: Vec<Uuid>,
        /// The term that the creator's disk still names, if that disk could not be written.
        @0 unrecorded_after: Vec<Uuid>,
    }

    /// The content of [`PROOF_FILE`], which a broker writes before each lease.
    struct Proof {
        term: Uuid,
        count: i64,
        /// See [`Host::directory_instance`].
        instance: Uuid,
        /// The terms that the broker may have created. A failed put can still take effect.
        attempts: Vec<Uuid>,
    }
}

/// The broker that holds a lease.
pub trait Host {
    /// The cluster id, the node id and the incarnation id.
    fn identity(&self) -> (&str, BrokerId, Uuid);

    /// The broker's metadata.
    fn image(&self) -> Arc<MetadataImage>;

    /// Identifies the metadata directory within one boot of the machine. A copy has another value.
    fn directory_instance(&self) -> Option<Uuid>;

    /// Reads a file of the metadata directory.
    fn read(&self, name: &'static str) -> impl Future<Output = Option<Vec<u8>>>;

    /// Replaces such a file. Returns whether it is durable.
    fn write(&self, name: &'static str, bytes: Bytes) -> impl Future<Output = bool>;

    /// The keys of a few objects that the cluster has uploaded, if there are any.
    fn sample_segments(&self) -> impl Future<Output = Result<Vec<String>, Error>>;
}

#[derive(Debug)]
struct Tenure {
    owner: Owner,
    number: i64,
    term: Term,
    count: i64,
    /// The members of the last lease.
    members: Vec<Uuid>,
    /// A lease of the previous term may last until this time.
    not_before: Instant,
    is_pruned: bool,
}

/// A broker's part in the ownership of its prefix.
#[derive(Debug)]
pub struct Holder {
    store: Store,
    proof: Proof,
    tenure: Option<Tenure>,
    /// The term that the broker waits to join or to succeed, and since when.
    seen_term: Uuid,
    waits_since: Option<Instant>,
    /// The leases of rivals, and since when they have been unchanged.
    watched: Option<(Leases, Instant)>,
    has_objected: bool,
}

fn members(image: &MetadataImage) -> Vec<Uuid> {
    image.brokers().map(|broker| broker.incarnation_id).collect()
}

fn term_key(store: &Store, generation: i32, number: i64) -> String {
    format::key(store, &format!("owners/terms/{generation:010}-{number:020}"))
}

impl Holder {
    /// A holder without a lease.
    #[must_use]
    pub fn new(store: Store) -> Self {
        let (proof, tenure, seen_term, waits_since, watched, has_objected) = Default::default();
        Self { store, proof, tenure, seen_term, waits_since, watched, has_objected }
    }

    /// Whether a broker has registered that the last lease does not list, and may be waiting for that.
    #[must_use]
    pub fn has_new_members(&self, image: &MetadataImage) -> bool {
        let held = self.tenure.as_ref().filter(|it| !it.members.is_empty());
        held.is_some_and(|it| it.members != members(image))
    }

    /// Returns the owner if the broker may write for `duration`, counted from before the call, and
    /// `None` if it has to wait.
    ///
    /// # Errors
    /// The broker is fenced, or a request failed.
    pub async fn renew(
        &mut self,
        host: &impl Host,
        duration: Duration,
    ) -> Result<Option<Owner>, Error> {
        let image = host.image();
        self.tenure.take_if(|it| it.term.restore_epoch != restore_epoch(&image));
        if self.tenure.is_none() {
            self.tenure = self.join(host).await?;
        }
        let Some(tenure) = self.tenure.as_mut().filter(|it| it.not_before <= Instant::now()) else {
            return Ok(None);
        };
        (self.waits_since, self.watched) = (None, None);
        let (store, broker) = (&self.store, host.identity().1);
        let (generation, number, term) = (tenure.owner.0.generation, tenure.number, tenure.term.id);
        let instance = host.directory_instance().unwrap_or_default();
        let count = tenure.count.saturating_add(1);
        self.proof = Proof { term, count, instance, attempts: Vec::new() };
        // A full disk must not end the lease, because uploads free that disk.
        if host.write(PROOF_FILE, format::encode(&self.proof)).await {
            tenure.count = count;
        }
        tenure.members = members(&image);
        let (count, members) = (tenure.count, tenure.members.clone());
        let lease = Lease {
            term,
            number,
            count,
            members,
            token: tenure.owner.0.token,
            ..Lease::lasting(duration)
        };
        format::put(store, &lease.key(store, generation, broker), &lease).await?;
        let owners = Owners::list(store).await?;
        let is_current = owners.generation() == Some(generation)
            && owners.term(generation) == Some(number)
            && format::get::<Term>(store, &term_key(store, generation, number)).await?.id == term;
        if !is_current {
            self.tenure = None;
            return Ok(None);
        }
        if !std::mem::replace(&mut tenure.is_pruned, true) {
            // The objects of earlier terms are harmless, and the next start tries again.
            let _ = prune(store, &owners, (generation, number), broker).await;
        }
        Ok(Some(tenure.owner.clone()))
    }

    async fn join(&mut self, host: &impl Host) -> Result<Option<Tenure>, Error> {
        let (store, image) = (self.store.clone(), host.image());
        let (cluster_id, broker, incarnation) = host.identity();
        if !members(&image).contains(&incarnation) {
            return Ok(None);
        }
        let owner = match Owner::claim(&store, cluster_id, &image, host.sample_segments()).await {
            Err(error @ (Error::Foreign(_) | Error::Restored)) => {
                Some(self.redeem(host, &image).await?.ok_or(error)?)
            }
            result => result?,
        };
        let Some(owner) = owner else { return Ok(None) };
        let (generation, restored) = (owner.0.generation, restore_epoch(&image));
        // In this order, no lease is of a later term than the one that is read.
        let leases = Leases::read(&store).await?;
        let owners = Owners::list(&store).await?;
        let stored = match owners.term(generation) {
            Some(at) => {
                Some((at, format::get::<Term>(&store, &term_key(&store, generation, at)).await?))
            }
            None => None,
        };
        // A request of a former owner may have arrived after the prefix was emptied.
        let is_own = |(_, it): &(i64, Lease)| it.token.is_nil() || it.token == owner.0.token;
        let all = Vec::from_iter(leases.of(generation).filter(is_own));
        let is_unguarded = Protection::ExclusivePrefix.is_disabled();
        let is_restored = match &stored {
            Some((_, term)) => term.restore_epoch != restored,
            None if all.is_empty() => false,
            None => metadata::newest_epoch(&store).await?.is_some_and(|epoch| restored > epoch),
        };
        if is_restored && !is_unguarded {
            return Err(Error::Restored);
        }
        // Leases outlive an operator's deletion of the owner objects.
        let leased = all.iter().map(|(_, it)| (it.number, it.term)).filter(|it| !it.1.is_nil());
        let current = stored.as_ref().map(|(at, term)| (*at, term.id)).or_else(|| leased.max());
        let (number, id) = current.unwrap_or_default();
        let held = || all.iter().filter(|(_, it)| it.term == id);
        let count = held().find(|it| it.0 == i64::from(broker.0)).map_or(0, |(_, it)| it.count);
        if self.proof == Proof::default() {
            let file = host.read(PROOF_FILE).await;
            self.proof =
                file.and_then(|it| format::decode(PROOF_FILE, &it).ok()).unwrap_or_default();
        }
        let has_recorded = current.is_some() && self.proof.term == id && self.proof.count >= count;
        let is_original = has_recorded && Some(self.proof.instance) == host.directory_instance();
        let tenure = |number, term, count, not_before| {
            let (owner, members) = (owner.clone(), Vec::new());
            Some(Tenure { owner, number, term, count, members, not_before, is_pruned: false })
        };
        let is_unrecorded = |(_, term): &(i64, Term)| {
            term.unrecorded_after.contains(&self.proof.term) && held().all(|(_, it)| it.count == 0)
        };
        let may_succeed = current.is_none()
            || has_recorded
            || self.proof.attempts.contains(&id)
            || stored.as_ref().is_some_and(is_unrecorded);
        if let Some((_, term)) = stored {
            let mut listed = held().flat_map(|(_, it)| &it.members).chain(&term.members);
            if is_original || listed.any(|it| *it == incarnation) || is_unguarded {
                let term = Term { restore_epoch: restored, ..term };
                return Ok(tenure(number, term, count, Instant::now()));
            }
        }
        if std::mem::replace(&mut self.seen_term, id) != id {
            // The new term may be that of another broker of this cluster.
            (self.waits_since, self.watched) = (None, None);
        }
        let rivals = leases.rivals(generation, broker);
        if current.is_some() && self.proof.term == id && !has_recorded && !self.has_objected {
            // A broker that was down when this copy was made cannot tell by its own disk.
            format::put(&store, &Owners::objection_key(&store, incarnation), &id).await?;
            self.has_objected = true;
        }
        let may_succeed =
            may_succeed && !members(&image).iter().any(|it| owners.has_objection(*it));
        if !is_original && !self.has_waited(host, rivals, may_succeed).await? {
            return Ok(None);
        }
        let number = number.saturating_add(1);
        let Some(term) = self.create_term(host, (generation, number), current.is_none()).await?
        else {
            return Ok(None);
        };
        // A broker of the previous term may have renewed its lease just before.
        let rivals = Leases::read(&store).await?.rivals(generation, broker);
        let is_renewed = |(earlier, _): &(Leases, _)| rivals.renewed_since(earlier).is_some();
        let must_wait = current.is_some() && self.watched.as_ref().is_some_and(is_renewed);
        let wait = if must_wait { rivals.duration() } else { Duration::ZERO };
        Ok(tenure(number, term, 0, Instant::now() + wait))
    }

    /// `None` if another broker, or an earlier attempt, has created the term.
    async fn create_term(
        &mut self,
        host: &impl Host,
        (generation, number): (i32, i64),
        is_first: bool,
    ) -> Result<Option<Term>, Error> {
        let (image, id) = (host.image(), Uuid::new_v4());
        let attempts = &mut self.proof.attempts;
        attempts.drain(..attempts.len().saturating_sub(ATTEMPTS_MAX));
        attempts.push(id);
        let is_recorded = host.write(PROOF_FILE, format::encode(&self.proof)).await;
        let own = Term {
            id,
            restore_epoch: restore_epoch(&image),
            members: if is_first { members(&image) } else { Vec::new() },
            unrecorded_after: Vec::from_iter((!is_recorded).then_some(self.proof.term)),
        };
        let key = term_key(&self.store, generation, number);
        Ok(Some(format::create(&self.store, &key, own).await?).filter(|term| term.id == id))
    }

    /// Whether the broker may create a term, because its rivals have been silent for long enough.
    async fn has_waited(
        &mut self,
        host: &impl Host,
        rivals: Leases,
        may_succeed: bool,
    ) -> Result<bool, Error> {
        let (now, duration) = (Instant::now(), rivals.duration());
        let is_overdue = now - *self.waits_since.get_or_insert(now) > duration.max(PATIENCE_MIN);
        let earlier = self.watched.take();
        let is_renewed = earlier.as_ref().is_some_and(|it| rivals.renewed_since(&it.0).is_some());
        let since = earlier.filter(|_| !is_renewed).map_or(now, |it| it.1);
        self.watched = Some((rivals, since));
        if is_renewed && is_overdue && self.proof != Proof::default() {
            // This copy must not take the prefix later, while the running one is stopped.
            self.proof = Proof::default();
            host.write(PROOF_FILE, format::encode(&self.proof)).await;
        }
        if is_overdue && (is_renewed || !may_succeed) {
            return Err(Error::SecondCopy);
        }
        Ok(may_succeed && now - since >= duration)
    }

    /// Takes the generation after one that `kelda restore --take-over` has reserved for this node.
    async fn redeem(
        &self,
        host: &impl Host,
        image: &MetadataImage,
    ) -> Result<Option<Owner>, Error> {
        let (store, cluster_id) = (&self.store, host.identity().0);
        let file = host.read(TICKET_FILE).await;
        let ticket = file.and_then(|it| format::decode::<Uuid>(TICKET_FILE, &it).ok());
        let Some((ticket, token)) = ticket.zip(tokens(image).next()) else { return Ok(None) };
        let Some(last) = Owners::list(store).await?.generation() else { return Ok(None) };
        let reserved = format::get::<Claim>(store, &super::key(store, last)).await?;
        if (reserved.token, &*reserved.cluster_id) != (ticket, cluster_id) {
            return Ok(None);
        }
        // Higher epochs are what tells the new timeline's records from the abandoned ones.
        let restored = restore_epoch(image);
        if restored <= metadata::newest_epoch(store).await?.unwrap_or(0) {
            return Err(Error::failed(
                "the takeover needs higher epochs than the backup has: stop all nodes, run `kelda \
                 log mark-restored` on each, and start them",
            ));
        }
        let generation = last.saturating_add(1);
        let claim =
            Claim { generation, token, branch: generation, restore_epoch: restored, ..reserved };
        let stored = format::create(store, &super::key(store, generation), claim.clone()).await?;
        Ok((stored == claim).then_some(Owner(claim)))
    }
}

/// Deletes the objects of earlier generations and terms.
async fn prune(
    store: &Store,
    owners: &Owners,
    (generation, number): (i32, i64),
    broker: BrokerId,
) -> Result<(), Error> {
    let terms = owners.terms.iter().filter(|it| **it < (generation, number));
    let claims = owners.generations.iter().filter(|it| **it < generation);
    let mut keys = Vec::from_iter(terms.map(|it| term_key(store, it.0, it.1)));
    keys.extend(claims.map(|it| super::key(store, *it)));
    keys.extend(owners.objections.iter().cloned());
    for object in store.list(&format::key(store, "leases/")).await? {
        let Some((of, holder)) = format::numbers(&object.key) else { continue };
        let is_earlier = match format::suffix(&object.key) {
            Some(term) => term < number,
            None => holder == i64::from(broker.0),
        };
        keys.extend((of < generation || of == generation && is_earlier).then_some(object.key));
    }
    Ok(store.delete(&keys).await?)
}
