//! Opens and reads the files that `kelda produce` and `kelda schema` are given.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::LazyLock;

use kelda_client::CliError;
pub(crate) use kelda_client::encoding::{Encoding, message_indexes};
use kelda_client::lines;

/// The limit of a schema, a plan or another text that a command reads whole.
pub(crate) const TEXT_MEBIBYTES_MAX: u32 = 64;

/// Standard input at the position that it had at first, if it is a regular file, as after `< FILE`.
pub(crate) fn redirected_file() -> Option<&'static File> {
    static FILE: LazyLock<Option<(File, u64)>> = LazyLock::new(|| {
        let mut file = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
        let start = file.stream_position().ok()?;
        file.metadata().ok()?.is_file().then_some((file, start))
    });
    let (mut file, start) = FILE.as_ref().map(|(file, start)| (file, *start))?;
    file.seek(SeekFrom::Start(start)).ok().map(|_| file)
}

/// Opens a file, or standard input for `-`. Returns its name for messages.
pub(crate) fn open(path: &Path) -> Result<(String, Box<dyn Read>), CliError> {
    if path == Path::new("-") {
        let name = "standard input".to_owned();
        return Ok(match redirected_file() {
            Some(file) => (name, Box::new(file)),
            None => (name, Box::new(io::stdin())),
        });
    }
    let name = path.display().to_string();
    match File::open(path) {
        Ok(file) => Ok((name, Box::new(file))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(CliError::NotFound(format!("{name}: {error}")))
        }
        Err(error) => Err(CliError::Failed(format!("{name}: {error}"))),
    }
}

/// Reads a whole text in UTF-8 or UTF-16, with any line endings.
pub(crate) fn read_text(path: &Path) -> Result<String, CliError> {
    read_text_with(path, |_| None)
}

/// As [`read_text`]. `repair` may convert a text that is not UTF-8.
pub(crate) fn read_text_with(
    path: &Path,
    repair: impl FnOnce(&[u8]) -> Option<String>,
) -> Result<String, CliError> {
    let (name, input) = open(path)?;
    let failed = |reason: String| CliError::Failed(format!("{name}: {reason}"));
    let text = lines::read_text(input, TEXT_MEBIBYTES_MAX).map_err(|it| failed(it.to_string()))?;
    String::from_utf8(text).or_else(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let number = valid.split(|byte| *byte == b'\n').count();
        let invalid = || failed(format!("line {number} is not UTF-8; save the file as UTF-8"));
        repair(error.as_bytes()).ok_or_else(invalid)
    })
}
