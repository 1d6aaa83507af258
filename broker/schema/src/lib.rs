//! The rules of the schema registry, without I/O.
