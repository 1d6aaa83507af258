//! Authorization: the responses of Kelda and Apache Kafka under the same ACLs, and Kelda's
//! enforcement over time and across nodes.

mod acls;
mod enforcement;
mod fixture;
mod kafka;
mod node;
mod probes;
mod revocation;

// The differential test's JSON codec, which uses Kafka's own schemas.
use crate::interop::differential::{codec, compare, int, items, normalise, schema};
