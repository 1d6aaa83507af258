//! `kafka-server-start`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Parser;
use kelda_client::CliError;
use kelda_tools::say;
use kelda_tools::stock::parse;

use crate::cli::serve::Serve;

/// One dash is how Kafka's script has it.
const DAEMON: &str = "-daemon";

/// Start the broker.
#[derive(Debug, Parser)]
#[command(name = "kafka-server-start")]
pub(super) struct ServerStart {
    #[command(flatten)]
    serve: Serve,
}

/// Runs the broker; after `-daemon` in a process of its own.
pub(super) fn run(mut words: Vec<OsString>) -> Result<(), CliError> {
    let count = words.len();
    words.retain(|word| word != DAEMON);
    let in_background = words.len() < count;
    // Wrong words are said at once, not in a log.
    let tool = parse::<ServerStart>(words.clone())?;
    if !in_background {
        return tool.serve.run();
    }
    // The variable and the file are those of Kafka's script.
    let folder = std::env::var_os("LOG_DIR")
        .filter(|path| !path.is_empty())
        .map_or_else(|| PathBuf::from("logs"), PathBuf::from);
    let log = folder.join("kafkaServer.out");
    let process = start(&words, &folder, &log)
        .map_err(|error| CliError::Failed(format!("{}: {error}", log.display())))?;
    say!("The broker runs as process {process}; it writes its log to {}", log.display());
    Ok(())
}

fn start(words: &[OsString], folder: &Path, log: &Path) -> io::Result<u32> {
    fs::create_dir_all(folder)?;
    let out = File::create(log)?;
    let child = Command::new(std::env::current_exe()?)
        .arg0("kafka-server-start")
        .args(words.iter().skip(1))
        .stdin(Stdio::null())
        .stderr(out.try_clone()?)
        .stdout(out)
        // What ends the terminal's processes leaves it alone.
        .process_group(0)
        .spawn()?;
    Ok(child.id())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_stock_command_line_is_accepted() {
        let about = ServerStart::command().get_about().map(ToString::to_string);
        assert_eq!(about.as_deref(), Some("Start the broker"));
        let words = ["kafka-server-start.sh", "f", "--override", "a=b"];
        parse::<ServerStart>(words.map(OsString::from).into()).expect("start");
    }
}
