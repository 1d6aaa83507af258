//! A group that exists only in one cluster, and has read a partition there before a resync.

use super::clients::{commit, committed_offset};
use super::site::{Entry, Place, Site};
use crate::sim::checks::eventually;

pub(super) struct Reader {
    group: String,
    place: Place,
    read: Vec<Entry>,
}

impl Reader {
    pub(super) async fn at_end(site: &Site, place: Place) -> Self {
        let group = format!("reader of {} on {}", place.0, site.machines().start());
        let read = site.log(place).await;
        let end = read.last().map_or(0, |it| it.offset + 1);
        eventually("no commit", async || commit(&mut site.client(), &group, place, end).await)
            .await;
        Self { group, place, read }
    }

    /// The group must continue before the first record that the resync has removed or replaced.
    pub(super) async fn check(&self, site: &Site) {
        let log = site.log(self.place).await;
        let common = self.read.iter().zip(&log).take_while(|(before, now)| before == now);
        let end = common.last().map_or(0, |(it, _)| it.offset + 1);
        eventually("no offset", async || {
            let offset = committed_offset(&mut site.client(), &self.group).await?;
            assert!(offset <= end, "a local group skips the offsets {end} to {offset}");
            Ok(())
        })
        .await;
    }
}
