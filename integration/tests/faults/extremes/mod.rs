//! Extreme waits, sizes and settings: no task may panic or hold a core, and a bystander is served.

mod requests;
mod settings;
