//! Cluster metadata: the KRaft node, the immutable image of the cluster, and the decisions that change it.
//!
//! ```text
//!   ControllerHandle ──requests──► quorum thread (driver.rs)
//!                                    │ decide/  reads the image, gives records + answer
//!                                    │ image::replay  the only place that changes an image
//!                                    │ raft/    batches records into the metadata log, moves the watermark
//!                                    ▼
//!                            publisher(image, delta) ──► broker;  answers to callers
//! ```
//!
//! Answers leave only after their records are durable, replayed and published.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own tasks"))]

pub mod acl;
pub mod bootstrap;
mod clock;
pub mod config_defs;
pub mod controller;
pub mod copies;
mod core;
pub mod dead_letters;
pub mod decide;
mod driver;
pub mod error;
pub mod facts;
pub mod history;
mod identity;
pub mod image;
pub mod log_report;
pub mod maintenance;
pub mod mirror;
pub mod mixed;
mod not_controller;
mod observer;
pub mod peers;
pub mod racks;
pub mod raft;
pub mod ranking;
pub mod records;
pub mod repair;
mod requests;
pub mod restarts;
pub mod restore;
pub mod scram;
pub mod stated;
pub mod token;

pub use controller::{Controller, ControllerConfig, ControllerHandle, QuorumConfig, Turns};
pub use decide::PartitionQuota;
pub use decide::activation::{SUPPORTED as SUPPORTED_FEATURES, keeps_controllers};
pub use decide::sessions::{broker_features, node_features};
pub use driver::{DiskJob, Leadership};
pub use error::{ControllerError, RequestError};
pub use image::MetadataImage;
pub use image::delta::MetadataDelta;
pub use not_controller::NotController;
pub use observer::{QuorumEvent, QuorumObserver};
pub use raft::quorum::Timeouts;
pub use requests::{Asked, ControllerRequest, Seat};
