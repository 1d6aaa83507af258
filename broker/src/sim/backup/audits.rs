//! The steps that compare the bucket with what the running site serves.

use std::time::Duration;

use super::Operator;
use super::site::{EXPIRING, History};
use crate::sim::checks::within;
use crate::sim::client::ensure;
use crate::sim::os::bucket::BUCKET;
use crate::sim::random;

const LEFTOVER_LIMIT: Duration = Duration::from_secs(60);
/// More cuts than a broker keeps without a retention.
const CUTS_MAX: usize = 40;

impl Operator {
    /// Stops the clients, and waits until the requests that they have sent are answered.
    pub(super) async fn quiesce(&self) {
        self.site.set_writing(false);
        tokio::time::sleep(Duration::from_secs(3)).await;
        self.site.await_complete_backup().await;
    }

    /// Once the brokers report a complete backup, a plan has every acknowledged record.
    pub(super) async fn check_coverage(&self) {
        let topics = self.site.topics.borrow().clone();
        self.quiesce().await;
        let report = self.plan().await;
        assert!(report.damage().is_empty(), "the plan of an intact bucket has damage: {report:?}");
        for (name, history) in topics.iter().filter(|it| *it.0 != EXPIRING) {
            let lacking = history.acknowledged.keys().find(|it| report.is_missing(name, **it));
            assert!(
                lacking.is_none(),
                "a complete backup lacks offset {lacking:?} of {name}: {report:?}"
            );
        }
    }

    /// Changes how two topics are stored, and checks the coverage after a change.
    pub(super) async fn change_configs(&self) {
        let site = &self.site;
        let is_plain = site
            .cluster
            .metadata
            .image()
            .configs()
            .of_topic("plain")
            .is_none_or(|it| it.get("remote.storage.enable").is_none_or(|it| &**it == "false"));
        site.alter(
            "table",
            &[("cleanup.policy", random::pick(&["compact", "delete", "compact,delete"]))],
        )
        .await;
        if is_plain {
            site.alter("plain", &[("remote.storage.enable", "true"), ("segment.ms", "700")]).await;
            self.work().await;
        }
        site.alter("plain", &[("remote.log.copy.disable", random::pick(&["true", "false"]))]).await;
        self.work().await;
        // Only a log that has all its records on disk keeps them without its remote segments.
        if is_plain && random::one_in(2) {
            let disabled =
                [("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")];
            site.alter("plain", &disabled).await;
            self.work().await;
        }
        self.check_coverage().await;
    }

    /// Without a retention, a deleted topic's records leave the bucket, and old cuts do.
    pub(super) async fn check_leftovers(&self) {
        let site = &self.site;
        let id = site.leader("table").expect("a topic").0;
        site.delete("table").await;
        within(LEFTOVER_LIMIT, "objects that no state needs stay", async || {
            BUCKET.with_borrow(|bucket| {
                let is_left = |(key, (bytes, _)): &(&String, &(bytes::Bytes, i64))| {
                    key.contains(&format!("/logs/{id}/"))
                        || key.contains("/packs/")
                            && bytes.windows(16).any(|it| it == id.0.as_bytes())
                };
                let left = Vec::from_iter(bucket.objects().iter().filter(is_left).map(|it| it.0));
                ensure!(left.is_empty(), "{left:?}");
                let cuts = bucket.objects().keys().filter(|it| it.contains("/cuts/")).count();
                ensure!(cuts <= CUTS_MAX, "{cuts} cuts");
                Ok(())
            })
        })
        .await;
        site.create("table", &[1, 2, 3], &[("cleanup.policy", "compact")]).await;
        site.topics.borrow_mut().insert("table", History::default());
    }
}
