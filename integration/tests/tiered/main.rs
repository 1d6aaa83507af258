//! Tiered storage, object stores and the restore of a cluster.
