//! `cordoned.log.dirs` (KIP-1066): the log directories that receive no new partitions.

use std::path::Path;

use crate::valid::items;

/// The name of the setting.
pub const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";
/// The value that cordons every log directory.
pub const ALL: &str = "*";

/// Whether a value of the setting cordons a log directory.
#[must_use]
pub fn covers(value: &str, directory: &Path) -> bool {
    items(value).any(|item| item == ALL || Path::new(item) == directory)
}

/// Checks a value of the setting against a broker's log directories.
///
/// # Errors
/// What a valid value looks like.
pub fn check(value: &str, log_dirs: &[impl AsRef<Path>]) -> Result<(), String> {
    if items(value).any(|item| item == ALL) {
        let is_alone = items(value).count() == 1;
        return if is_alone { Ok(()) } else { Err("expected * alone, or a list".to_owned()) };
    }
    let is_unknown = |item: &&str| log_dirs.iter().all(|dir| dir.as_ref() != Path::new(item));
    match items(value).find(is_unknown) {
        Some(unknown) => Err(format!("expected entries of log.dirs or log.dir, not {unknown}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_names_log_directories_or_all_of_them() {
        let values = ["", "*", "/a/, /b", "/b", "/c", "*,/a"];
        let valid = values.map(|value| check(value, &["/a", "/b"]).is_ok());
        assert_eq!(valid, [true, true, true, true, false, false]);
        let covered = values.map(|value| covers(value, Path::new("/a")));
        assert_eq!(covered[..4], [false, true, true, false]);
    }
}
