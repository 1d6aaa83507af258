//! Writes `kelda.addresses.file`, from which a script learns the ports that the system has chosen.

use std::io;
use std::net::SocketAddr;

use crate::core::shared::Shared;
use crate::security::{ADMIN, SCHEMA_REGISTRY, http_protocol};

pub(super) const SETTING: &str = "kelda.addresses.file";

/// The file appears whole, with one `NAME=VALUE` line for each address.
pub(super) fn write(
    shared: &Shared,
    admin: Option<SocketAddr>,
    registry: Option<SocketAddr>,
) -> io::Result<()> {
    let settings = &shared.config.settings;
    let path = settings.text(SETTING);
    if path.is_empty() {
        return Ok(());
    }
    let url = |listener, address| {
        format!(
            "{}://{address}",
            if http_protocol(settings, listener).uses_tls() { "https" } else { "http" }
        )
    };
    let console = admin.filter(|_| settings.text("kelda.console.access") != "off");
    let mut lines = format!("pid={}\n", std::process::id());
    lines.extend(
        shared.listening.iter().map(|(name, address)| format!("listener.{name}={address}\n")),
    );
    lines.extend(admin.map(|it| format!("admin={}\n", url(ADMIN, it))));
    lines
        .extend(console.map(|it| format!("console={}\n", super::console::url(&shared.config, it))));
    lines.extend(registry.map(|it| format!("schema.registry={}\n", url(SCHEMA_REGISTRY, it))));
    replace(path, &lines)
        .map_err(|error| io::Error::new(error.kind(), format!("{SETTING}={path}: {error}")))
}

fn replace(path: &str, content: &str) -> io::Result<()> {
    // The rename would replace a device or a link as well.
    if std::fs::symlink_metadata(path).is_ok_and(|it| !it.is_file()) {
        return Err(io::Error::other("not a regular file"));
    }
    let partial = format!("{path}.tmp");
    std::fs::write(&partial, content).and_then(|()| std::fs::rename(&partial, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regular_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link] =
            ["file", "link"].map(|name| format!("{}/{name}", directory.path().display()));
        std::os::unix::fs::symlink(&file, &link).unwrap();
        ["old", "new"].into_iter().for_each(|content| replace(&file, content).unwrap());
        assert!(replace(&link, "other").is_err());
        assert_eq!(std::fs::read_to_string(link).unwrap(), "new");
    }
}
