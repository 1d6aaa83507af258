//! Mirrors: copies of another cluster's topics at the same offsets. docs/mirror.md is the manual.
//!
//! The leader of a mirrored partition reads the source as a consumer, and appends each batch at its
//! source offset in its own leader epoch. Followers, tiering and repair see an ordinary log.
//!
//! ```text
//! controller::mirror   what an operator wants, and what must outlast a leader
//! every core           link ─ copier   one for each partition that it leads; resync sets records aside
//!                      dispatcher ─ feed   connections that fetch for the copiers
//!                      write_back/     a return, one task for each partition
//! every broker         source/refresh  the source's metadata, for all cores
//!                      census ─ rounds, rewind, hand_back   the groups that it coordinates
//!                      groups, shares, group_configs        their state in this cluster
//! the first broker     survey/         topics, configs and ACLs, and their comparison
//!                      schemas/        the schemas of a registry outside the source
//!                      manager         the end of each operation
//! on request           report ─ status, check
//! rules/               the decisions, without I/O; `halt` has the reasons against a step
//! kelda_client::mirror the course of each command
//! ```
//!
//! - A copier appends only after it has compared its last records with the source's.
//! - Records are removed only below the source's log start offset, or by a resync. A leader starts
//!   a resync unasked only if the source has deleted all of the copy's offsets.
//! - A resync replaces records only after every group has moved back before them.
//! - A group's offsets are committed only after all records that the source had when they were read,
//!   except in topics that the metadata names as passed over.
//! - A group loses the offsets that the source has deleted, unless the source has lost their topic.
//! - No operation has state outside the metadata and the logs, so each continues after a crash.

mod census;
mod check;
mod copier;
mod dispatcher;
mod feed;
mod group_configs;
pub(crate) mod groups;
mod halt;
mod hand_back;
mod link;
mod local;
mod manager;
pub(crate) mod report;
mod resync;
mod rewind;
mod rounds;
pub(crate) mod rules;
mod schemas;
mod shares;
mod source;
mod status;
mod survey;
mod write_back;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use controller::mirror::{self, MirrorChanges};
use kelda_client::mirror::Query;

use self::link::LocalLink;
pub(crate) use self::source::Sources;
use crate::core::Core;
use crate::partition::{self, Partition};

/// The result of a query, as JSON.
pub(crate) async fn respond(core: &Rc<Core>, query: Query) -> Option<Vec<u8>> {
    let json = match query {
        Query::Status { name, refresh } => {
            serde_json::to_vec(&status::of_links(core, name.as_deref(), refresh).await)
        }
        Query::Report { name, refresh_at } => {
            serde_json::to_vec(&report::of_broker(core, &name, refresh_at).await)
        }
        Query::Translate { name, offsets } => {
            serde_json::to_vec(&hand_back::translated_here(core, &name, offsets).await)
        }
        Query::Check { name, settings } => {
            serde_json::to_vec(&Box::pin(check::run(core, &name, &settings)).await)
        }
    };
    json.ok()
}

/// The links, as one core runs them.
#[derive(Default)]
pub(crate) struct Mirrors(RefCell<BTreeMap<String, Rc<LocalLink>>>);

impl std::fmt::Debug for Mirrors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.borrow().keys()).finish()
    }
}

impl Mirrors {
    fn link(&self, name: &str) -> Option<Rc<LocalLink>> {
        self.0.borrow().get(name).cloned()
    }
}

/// Starts, changes and ends links. Runs before the core places the partitions of the same image.
pub(crate) fn links_changed(core: &Rc<Core>, changes: &MirrorChanges) {
    let image = core.image();
    for name in &changes.links {
        match (mirror::link(&image, name), core.mirrors.link(name)) {
            (Some(definition), Some(link)) => link.redefine(definition),
            (Some(definition), None) => {
                let link = LocalLink::start(core, name, definition);
                core.mirrors.0.borrow_mut().insert(name.clone(), link);
            }
            (None, link) => {
                link.iter().for_each(|link| link.end(core));
                core.mirrors.0.borrow_mut().remove(name);
            }
        }
    }
    if !changes.topics.is_empty() {
        core.mirrors.0.borrow().values().for_each(|link| link.forget_topics());
    }
}

/// Brings the leaders of changed topics to their phases and notes, once their epochs are applied.
pub(crate) fn topics_changed(core: &Rc<Core>, changes: &MirrorChanges) {
    for topic in changes.topics.iter().filter_map(|id| core.partitions.topic_by_id(*id)) {
        topic.online().iter().for_each(|partition| assign_work(core, partition));
    }
}

pub(crate) fn became_leader(core: &Rc<Core>, partition: &Rc<Partition>) {
    partition::mirrored::end_source_producers(core, partition);
    assign_work(core, partition);
}

pub(crate) fn leadership_ended(core: &Core, partition: &Partition) {
    for link in core.mirrors.0.borrow().values() {
        link.release((partition.topic.id, partition.index));
    }
}

fn assign_work(core: &Rc<Core>, partition: &Rc<Partition>) {
    let Some(topic) = partition.topic.mirrored() else { return };
    if let Some(link) = core.mirrors.link(&topic.link) {
        link.assign(core, partition, &topic);
    }
}
