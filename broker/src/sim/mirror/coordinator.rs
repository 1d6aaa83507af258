//! A scripted run in which a pipeline still reaches a group coordinator that has been replaced.

use protocol_compat::ErrorCode;

use super::clients::{INPUT, commit, offset_at};
use super::site::Site;
use crate::sim::checks::eventually;
use crate::sim::client::{Rejected, ensure};
use crate::sim::os::network::Partition;
use crate::sim::scenario::await_health;

const GROUP: &str = "group";

/// The old coordinator does not return the offset that its successor has replaced.
pub(in crate::sim) async fn replaced_coordinator() -> usize {
    let site = Site::start(0, 1);
    await_health(&site.cluster).await;
    site.create_topics().await;
    let store = async |offset| {
        eventually("no commit", async || {
            commit(&mut site.client(), GROUP, (INPUT, 0), offset).await
        })
        .await;
    };
    store(1).await;
    await_health(&site.cluster).await;
    let old = site.client().coordinator(0, GROUP).await.expect("a coordinator");
    assert_eq!(offset_at(&mut site.client(), old, GROUP).await.ok(), Some(1));

    let _cut = Partition::new(site.cluster.node(old).machine.id, site.machines());
    store(2).await;
    eventually("a replaced coordinator returns an outdated offset", async || {
        let result = offset_at(&mut site.client(), old, GROUP).await;
        let code = result.as_ref().err().and_then(|it| it.downcast_ref());
        ensure!(code == Some(&Rejected(ErrorCode::NotCoordinator)), "{result:?}");
        Ok(())
    })
    .await;
    2
}
