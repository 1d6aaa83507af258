//! The interfaces and data that were recorded from each release (docs/releasing.md).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{repository, run};

/// A released commit, by its short id.
#[derive(Clone, Copy, Debug)]
pub struct Release(pub &'static str);

impl Release {
    /// Whether `KELDA_TEST_RECORD_RELEASE` names this release. A test then writes its files first.
    #[must_use]
    pub fn is_recording(self) -> bool {
        std::env::var_os("KELDA_TEST_RECORD_RELEASE").is_some_and(|commit| commit == self.0)
    }

    /// The path of a recorded file.
    #[must_use]
    pub fn file(self, name: &str) -> PathBuf {
        repository().join("integration/tests/data/released").join(self.0).join(name)
    }

    /// Reads a recorded JSON file.
    pub fn json(self, name: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&fs::read(self.file(name))?)?)
    }

    /// Records `entry` and its siblings with these names in an archive.
    pub fn pack(self, archive: &str, entry: &Path, siblings: &[&str]) -> Result<()> {
        let mut command = self.tar("-cSzf", archive, entry)?;
        command.arg(entry.file_name().context("the entry has no name")?).args(siblings);
        run(&command, Duration::from_secs(600)).map(drop)
    }

    /// Unpacks an archive into the parent directory of `entry`.
    pub fn unpack(self, archive: &str, entry: &Path) -> Result<()> {
        run(&self.tar("-xzf", archive, entry)?, Duration::from_secs(600)).map(drop)
    }

    fn tar(self, mode: &str, archive: &str, entry: &Path) -> Result<Command> {
        let mut command = Command::new("tar");
        command.current_dir(entry.parent().context("the entry has no parent directory")?);
        command.arg(mode).arg(self.file(archive));
        Ok(command)
    }
}

/// Whether a JSON value has every released field with its released value. Objects may gain fields.
#[must_use]
pub fn extends(current: &Value, released: &Value) -> bool {
    match (current, released) {
        (Value::Object(current), Value::Object(released)) => released
            .iter()
            .all(|(name, value)| current.get(name).is_some_and(|it| extends(it, value))),
        (Value::Array(current), Value::Array(released)) => {
            current.len() == released.len()
                && current.iter().zip(released).all(|(current, value)| extends(current, value))
        }
        _ => current == released,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::extends;

    #[test]
    fn only_a_new_field_extends_a_value() {
        let released = json!([{"id": 1, "note": null}]);
        assert!(extends(&json!([{"id": 1, "note": null, "guid": "g"}]), &released));
        for changed in [json!([{"id": 2, "note": null}]), json!([{"id": 1}]), json!([])] {
            assert!(!extends(&changed, &released), "{changed}");
        }
    }
}
