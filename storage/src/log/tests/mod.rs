//! Tests of the whole log.

mod basics;
mod compaction;
mod compaction_crash;
mod compaction_model;
mod copy_model;
mod damage;
mod direct;
mod directory_crash;
mod erasure;
mod first_use;
mod full_disk;
mod growth;
mod journal_crash;
mod node;
mod patch_model;
mod power_loss;
mod recovery;
mod repair;
mod shared_syncs;
mod testkit;
mod tiered;
