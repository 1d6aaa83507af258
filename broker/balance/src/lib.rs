//! Plans partition reassignments and tracks their execution. Nothing here does IO.
//!
//! [`plan`] turns a snapshot of a [`Cluster`] into ordinary reassignments, [`Execution`] decides
//! when each one starts, and [`Throttles`] derives the replication throttles. The command-line
//! tools are a shell around these three; [`Balancer`] combines them for the active controller.

mod cluster;
mod continuous;
mod execution;
mod handover;
mod plan;
mod resize;
mod throttles;

pub use cluster::{Broker, Cluster, Disk, Partition, Place, State};
pub use continuous::{Balancer, Need, Policy, Repair, Round, Wait};
pub use execution::{ELECTIONS_MAX, Execution, Progress, Step};
pub use handover::{Handover, handover};
pub use plan::{
    Blocked, LeaderRacks, Load, Move, Obstacle, Options, Plan, Reason, Scope, Shortfall, plan,
    shortfalls,
};
pub use resize::{ResizeError, resize};
pub use throttles::{RATES, REPLICA_LISTS, Resource, Throttles};
