//! Configuration: Kafka's own names, in layers, each value knowing where it came from.
//!
//! ```text
//!   defaults (data/*.tsv) < server.properties < environment < --override
//!        │ definition.rs        │ properties       │ environment.rs
//!        └──────────────► settings.rs: merged by figment, each value checked against its definition
//!                              │
//!                              ▼
//!        broker_config.rs: what the broker uses, typed    topic.rs: what one topic uses
//!        describe.rs: what DescribeConfigs lists          answer.rs: its answer
//!        dynamic.rs: what changes while it runs
//! ```
//!
//! The tables are Apache Kafka 4.4.0's definitions; `data/kelda.tsv` holds what Kelda adds, all named `kelda.*`.
//! Whether a *changed* topic config is allowed is the controller's to decide; nothing of that is here.

pub mod bootstrap;
mod bounded;
pub mod broker_config;
mod consumer_groups;
pub mod cordon;
pub mod definition;
pub mod describe;
pub mod docs;
pub mod dynamic;
pub mod environment;
pub mod error;
pub mod host_name;
mod image_secrets;
pub mod listener;
mod literal;
pub mod nearest;
mod providers;
pub mod reference;
pub mod relations;
pub mod security;
pub mod settings;
mod share_groups;
mod slips;
mod streams_groups;
pub mod throttled;
pub mod tiered;
pub mod topic;
pub mod url_login;

pub use broker_config::{BrokerConfig, EngineSetting};
pub use controller::config_defs::value as valid;
pub use controller::maintenance::MAINTENANCE;
pub use error::ConfigError;
pub use listener::{Listener, SecurityProtocol};
pub use providers::expand_client_properties;
pub use settings::Settings;
pub use storage::format::properties;
pub use topic::TopicConfig;
