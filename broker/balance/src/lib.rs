//! Plans partition reassignments and tracks their execution. Nothing here does IO.
//!
//! [`plan`] turns a snapshot of a [`Cluster`] into ordinary reassignments, [`Execution`] decides
//! when each one starts, and [`Throttles`] derives the replication throttles. The command-line
//! tools and the controller's continuous balancer are shells around these three.

mod cluster;
mod execution;
mod plan;
mod throttles;

pub use cluster::{Broker, Cluster, Disk, Partition, Place, State};
pub use execution::{Execution, Progress, Step};
pub use plan::{Blocked, Load, Move, Obstacle, Options, Plan, Reason, Scope, plan};
pub use throttles::{RATES, REPLICA_LISTS, Resource, Throttles};
