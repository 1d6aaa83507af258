//! The formats and rules of tiered storage, without I/O.
