//! Keeps a node's secrets out of core dumps, and warns if other users can read its stored ones.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Once;

use controller::bootstrap::METADATA_DIR;
use controller::image::configs::{ConfigResource, ConfigResourceKind};
use controller::{MetadataDelta, MetadataImage};
use kelda_config::valid::ConfigType;
use kelda_config::{Settings, definition};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const READ_BY_OTHERS: u32 = 0o004;
const SEARCH_BY_OTHERS: u32 = 0o001;

fn is_password(name: &str) -> bool {
    definition::find_prefixed(name).is_some_and(|known| known.kind == ConfigType::Password)
}

pub(super) fn has_password(settings: &Settings) -> bool {
    settings.iter().any(|(name, setting)| is_password(name) && !setting.value.trim().is_empty())
}

/// Acts once, so that an operator can enable core dumps again for the running process.
///
/// `PR_SET_DUMPABLE` would also hide `/proc/PID` from monitoring agents and profilers.
pub(super) fn disable_core_dumps() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let limit = Rlimit { current: Some(0), ..getrlimit(Resource::Core) };
        let limited = setrlimit(Resource::Core, limit).map_err(std::io::Error::from);
        // The kernel ignores the limit if it pipes core dumps to a program.
        if let Err(error) = fs::write("/proc/self/coredump_filter", "0").and(limited) {
            tracing::warn!(%error, "failed to disable core dumps, which can contain secrets");
        }
    });
}

/// Returns a function to call with each new image. It acts when the metadata first has a secret.
pub(crate) fn watch(
    metadata_log_dir: PathBuf,
) -> impl FnMut(&MetadataImage, &MetadataDelta) + Send + use<> {
    let mut has_secrets = false;
    move |image, delta| {
        if has_secrets || !stores_secrets(image, delta) {
            return;
        }
        has_secrets = true;
        disable_core_dumps();
        // Kelda's own files are closed to other users, but Kafka's are not. Changing their mode
        // could lock a backup tool out.
        if is_world_readable(&metadata_log_dir) {
            tracing::warn!(
                "every user of this machine can read the SCRAM keys or passwords in the metadata \
                 log: run chmod o-rwx {}, and give backup tools access through the group",
                metadata_log_dir.display()
            );
        }
    }
}

fn stores_secrets(image: &MetadataImage, delta: &MetadataDelta) -> bool {
    let is_broker = |it: &ConfigResource| it.kind == ConfigResourceKind::Broker;
    let is_changed = delta.from_start || delta.changed_configs.iter().any(is_broker);
    let of_brokers = image.configs().iter().filter(|(it, _)| is_broker(it));
    image.scram().iter().next().is_some()
        || is_changed && of_brokers.flat_map(|(_, it)| it.keys()).any(|name| is_password(name))
}

/// Whether any user can read a segment or snapshot, including `bootstrap.checkpoint`.
fn is_world_readable(dir: &Path) -> bool {
    let allows = |path: &Path, bit| {
        fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & bit != 0)
    };
    let directories = [dir.to_owned(), dir.join(METADATA_DIR)];
    let entries = directories.iter().flat_map(fs::read_dir).flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|file| file.extension().is_some_and(|it| it == "log" || it == "checkpoint"))
        .flat_map(fs::canonicalize)
        .any(|file| {
            allows(&file, READ_BY_OTHERS)
                && file.ancestors().skip(1).all(|parent| allows(parent, SEARCH_BY_OTHERS))
        })
}
