//! `kelda man`: manual pages from the command tree.

use std::fs;
use std::path::Path;

use kelda_client::error::CliError;

const DESCRIPTION: &str = "\
Kelda is a broker that speaks the Apache Kafka protocol, and a client for any Kafka cluster.

`kelda serve` reads Kafka's settings from a properties file. KAFKA_* and KELDA_* environment \
variables override them. The systemd service reads /etc/kelda/server.properties and keeps its data \
in /var/lib/kelda.

Client commands connect to --bootstrap-server, and read TLS and SASL settings from \
--command-config or the file that KELDA_CLIENT_CONFIG names.

Through a link named after one of Kafka's tools, such as kafka-topics, the binary acts as that tool.";

pub(super) fn write(command: clap::Command, directory: &Path) -> Result<(), CliError> {
    fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(command.long_about(DESCRIPTION), directory))
        .map_err(|error| CliError::Failed(format!("{}: {error}", directory.display())))
}
