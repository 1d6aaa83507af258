//! The schema registry, its stock clients, and the commands that use it.

mod avro;
