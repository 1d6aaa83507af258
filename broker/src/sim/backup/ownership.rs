//! The steps after which a cluster without any copy must get its lease back.

use std::time::Duration;

use bytes::Bytes;
use kelda_backup::restore;
use kelda_client::clock::wall_clock;
use kelda_config::bootstrap::bootstrap_config;
use kelda_objects::PutMode;
use storage::disk::FileSystem;
use tokio::time::sleep;

use super::{Operator, options, release_disk};
use crate::sim::node::Stop;
use crate::sim::os::bucket::{self, BUCKET};
use crate::sim::random;

const PROOF: &str = ".kelda_lease";

impl Operator {
    async fn cut_power(&self) {
        self.site.stop(Stop::Kill).await;
        self.site.cluster.nodes.iter().for_each(|it| it.machine.boots.update(|n| n + 1));
        // A request outlives its process.
        sleep(Duration::from_secs(5)).await;
    }

    /// The nodes start with an empty store, and later with the right one again.
    pub(super) async fn mount_wrong_store(&self) {
        let site = &self.site;
        // A segment that is uploaded to the wrong store is lost, and a restored cluster takes the
        // consent for a sign that its segments were deleted.
        let is_accepted = random::one_in(2)
            && self.settings.iter().any(|it| it.contains("upload.max.age"))
            && controller::history::restore_epoch(&site.cluster.metadata.image()).is_none();
        site.set_writing(false);
        // Open transactions end, and their segments are uploaded.
        sleep(Duration::from_secs(if is_accepted { 20 } else { 0 })).await;
        self.cut_power().await;
        let _errors =
            site.cluster.nodes.each_ref().map(|it| it.machine.conditions.may_refuse.hold());
        let right = BUCKET.with_borrow_mut(|bucket| bucket.mount(<_>::default()));
        if is_accepted {
            let key = format!("{}new-store", kelda_backup::DIRECTORY);
            bucket::store().put(&key, Bytes::new(), PutMode::Overwrite).await.expect("a put");
        }
        site.start().await;
        if is_accepted {
            site.await_backup().await;
        } else {
            site.set_writing(true);
            random::pause(3000..8000).await;
            let keys = BUCKET.with_borrow(|it| Vec::from_iter(it.objects().keys().cloned()));
            assert!(
                keys.is_empty(),
                "the cluster takes an empty mount point for its store: {keys:?}"
            );
        }
        let restarts = is_accepted || random::one_in(2);
        if restarts {
            self.cut_power().await;
        }
        BUCKET.with_borrow_mut(|bucket| bucket.mount(right));
        if restarts {
            site.start().await;
        }
        site.await_backup().await;
    }

    /// Every node loses the proof of its lease, or only the first file with it.
    pub(super) async fn lose_proofs(&self) {
        let site = &self.site;
        // The command looks for the last lease holders in the metadata log.
        let loses_both = random::one_in(2) && !site.cluster.takes_snapshots;
        self.cut_power().await;
        for node in &site.cluster.nodes {
            release_disk(node);
            let (disk, root) = (node.disk(), &node.log_dirs[0]);
            let second = loses_both.then(|| root.join(crate::sim::damage::METADATA_DIRECTORY));
            for directory in second.iter().chain([root]) {
                disk.remove_file(&directory.join(PROOF)).expect("a proof");
                disk.sync_dir(directory).expect("a sync");
            }
        }
        let _errors = site
            .cluster
            .nodes
            .each_ref()
            .map(|it| loses_both.then(|| it.machine.conditions.may_refuse.hold()));
        site.start().await;
        if loses_both {
            let node = random::pick(&site.cluster.nodes);
            let (config, options) = (site.cluster.config(&node), options(&node, true, None));
            let lifted = restore::reclaim(
                &config,
                &bootstrap_config(&config),
                &options,
                wall_clock(),
                &|_| (),
            )
            .await;
            lifted.unwrap_or_else(|error| panic!("a wrong fence stays: {error}"));
        }
        site.await_backup().await;
    }
}
