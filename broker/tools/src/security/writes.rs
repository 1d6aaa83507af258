//! The files that a run writes. They are collected first, so that a refusal or a dry run writes none.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use kelda_client::CliError;
use kelda_client::admin::preview::{Preview, Weight};

use super::failed;
use crate::consent::Consent;
use crate::{counted, say, writable};

pub(super) const SECRET: u32 = 0o600;
pub(super) const PUBLIC: u32 = 0o644;

struct File {
    path: PathBuf,
    text: String,
    mode: u32,
}

#[derive(Default)]
pub(super) struct Writes(Vec<File>);

impl Writes {
    /// Whether a file exists, or is among the writes.
    pub(super) fn has(&self, path: &Path) -> bool {
        path.exists() || self.0.iter().any(|it| it.path == path)
    }

    /// Adds a file unless it exists.
    pub(super) fn create(&mut self, path: &Path, text: &str, mode: u32) {
        if !self.has(path) {
            self.replace(path, text, mode);
        }
    }

    pub(super) fn replace(&mut self, path: &Path, text: &str, mode: u32) {
        self.0.push(File { path: path.to_owned(), text: text.to_owned(), mode });
    }

    /// Only the replacement of a private key cannot be undone.
    pub(super) fn preview(&self) -> Preview {
        let old = Vec::from_iter(self.0.iter().map(|it| (&it.path, fs::read(&it.path).ok())));
        let preview = Preview::new("security").depends_on(old);
        let keys = self.0.iter().filter(|it| it.mode == SECRET && it.path.exists());
        let rows = Vec::from_iter(keys.map(|it| vec![it.path.display().to_string()]));
        if rows.is_empty() {
            return preview;
        }
        let files = counted(rows.len(), "file");
        let text = format!("This overwrites the private key and the certificate in {files}.");
        preview.with_table(&["file"], rows).say(Weight::Loss, text)
    }

    pub(super) fn write(&self, consent: Consent) -> Result<(), CliError> {
        for File { path, text, mode } in &self.0 {
            if consent.is_dry_run() {
                writable::check(path.parent().unwrap_or(path))?;
            } else {
                replace(path, text, *mode)?;
            }
            let would = if path.exists() { "Would replace" } else { "Would write" };
            say!("{} {}", consent.verb("Wrote", would), path.display());
        }
        if self.0.is_empty() && consent.is_dry_run() {
            say!("All files exist, so none would be written.");
        }
        Ok(())
    }
}

/// Writes a file through a rename, so that a running node never reloads half of it. An existing
/// file keeps its owner and its mode, because the node may run as another user.
fn replace(path: &Path, text: &str, mode: u32) -> Result<(), CliError> {
    let temporary = path.with_extension(format!("{}.tmp", uuid::Uuid::new_v4().simple()));
    let write = || -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        if let Ok(old) = path.metadata() {
            // Only root may give a file away. Another user's file then has the default mode.
            if fchown(&file, Some(old.uid()), Some(old.gid())).is_ok() {
                file.set_permissions(old.permissions())?;
            }
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    write().map_err(|error| {
        let _ = fs::remove_file(&temporary);
        failed(path, &error)
    })
}
