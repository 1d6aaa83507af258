//! A snapshot of a group for metrics.

use std::sync::Arc;

use crate::group::GroupKind;
use crate::group::timeline::Past;

/// A group that is coordinated here.
#[derive(Clone, Debug)]
pub struct GroupView {
    /// Its name.
    pub id: Arc<str>,
    /// Its protocol.
    pub kind: GroupKind,
    /// Where it stands, as Kafka spells it.
    pub state: &'static str,
    /// How many members it has.
    pub members: usize,
    /// What has happened in it since this broker began to coordinate it.
    pub past: Past,
}
