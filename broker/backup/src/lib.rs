//! The cluster state in a bucket, and the restore of a cluster from it.
