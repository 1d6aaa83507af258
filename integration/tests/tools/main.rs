//! What operators use: command-line tools, metrics and the container image.

#[cfg(feature = "kafka")]
mod cli;
mod image;
#[cfg(feature = "kafka")]
mod kafka_tools;
mod metrics;
mod released;
