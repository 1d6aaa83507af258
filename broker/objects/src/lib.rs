//! Object stores for tiered storage, and a disk cache for their objects.
