//! What a broker reports about disks that are full, filling or at their limits.

use std::time::Duration;

use kelda_client::admin::{Condition, Finding};
use kelda_client::units::readable_bytes;

use crate::core::shared::Shared;
use crate::log_dirs::space::Shortage;
use crate::runtime::device::Resource;

/// The number of topics that a finding names.
const TOPICS_MAX: usize = 3;

/// One finding for each file system that holds a log directory and needs attention.
pub(super) fn findings(shared: &Shared) -> impl Iterator<Item = Finding> {
    shared.directories.volumes.all().filter_map(|volume| {
        let directory = shared.directories.on(volume).find(|it| !it.is_offline())?.path().display();
        let free = |what| match (what, volume.space.usable_files()) {
            (Shortage::Inodes, Some(files)) => format!("{files} inodes are free"),
            _ => format!("{} are free", readable_bytes(volume.space.usable_bytes())),
        };
        let (condition, text) = match volume.space.shortage() {
            Some(Shortage::Quota) => (Condition::DiskFull, "has exceeded a disk quota".to_owned()),
            Some(what) => {
                (Condition::DiskFull, format!("is out of {}: {}", name(what), free(what)))
            }
            None => {
                let (what, estimate) = volume.forecast().filter(|(_, it)| it.is_urgent)?;
                let (name, time) = (name(what), roughly(estimate.until_full));
                (Condition::DiskFilling, format!("will be out of {name} in {time}: {}", free(what)))
            }
        };
        let largest = volume.usage.largest(TOPICS_MAX).into_iter();
        let largest =
            Vec::from_iter(largest.map(|(topic, it)| format!("{topic} ({})", readable_bytes(it))));
        let topics = match largest.is_empty() {
            true => String::new(),
            false => format!("; its largest topics are {}", largest.join(", ")),
        };
        Some(condition.finding(format!("log directory {directory} {text}{topics}")))
    })
}

/// One finding for each device whose limit has bound producers for a while.
pub(super) fn saturated(shared: &Shared) -> impl Iterator<Item = Finding> {
    shared.directories.volumes.all().filter_map(|volume| {
        let directory = shared.directories.on(volume).find(|it| !it.is_offline())?.path().display();
        let view = volume.space.device.view();
        let resource = view.saturated?;
        let (limit, is_stated) =
            (view.limits[resource as usize]?, view.is_stated[resource as usize]);
        let limit = match resource {
            Resource::Bytes => readable_bytes(limit as u64),
            Resource::Operations => format!("{limit:.0} operations"),
        };
        let percent = 100.0 * view.usage[resource as usize];
        let source = if is_stated { resource.setting() } else { "learned" };
        let text = format!(
            "the disk of log directory {directory} is at its limit of {limit} a second ({source}); \
             all of its users together reach {percent:.0}% of that"
        );
        Some(Condition::DiskSaturated.finding(text))
    })
}

fn name(what: Shortage) -> &'static str {
    if what == Shortage::Inodes { "inodes" } else { "space" }
}

fn roughly(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("about {seconds} s"),
        seconds @ ..7200 => format!("about {} min", seconds / 60),
        seconds => format!("about {} h", seconds / 3600),
    }
}
