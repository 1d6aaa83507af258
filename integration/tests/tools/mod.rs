//! What operators use: command-line tools, metrics and the container image.

mod cli;
#[cfg(feature = "kafka")]
mod conditions;
mod consent;
mod daily;
mod escaping;
mod guards;
mod image;
pub(crate) mod input;
#[cfg(feature = "kafka")]
mod kafka_tools;
mod metrics;
pub(crate) mod monitoring;
mod omissions;
pub(crate) mod operator;
mod pod;
mod refusals;
mod released;
mod runner;
mod samples;
mod serve_check;
mod service;
