//! What brokers ask of each other beside records: a link of each core to each of the others for each kind of question, made when it is first
//! wanted. One that takes long, as a marker that waits for followers, holds up no other kind.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::protocol::{Decodable, Encodable};
use protocol_compat::ids::BrokerId;

use super::dial::Destination;
use crate::core::Core;
use crate::net::link::{Call, Link, REQUEST_TIMEOUT, explicit_timeout};

/// How long a broker may be silent after a request, unless `request.timeout.ms` is set.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The links of a core.
#[derive(Debug, Default)]
pub struct Nodes(RefCell<HashMap<(BrokerId, i16), Link>>);

fn link(core: &Core, to: BrokerId, key: i16) -> Link {
    let new = || {
        // The cores end before what they share.
        let shared = Arc::downgrade(&core.shared);
        let locate = move || {
            let shared = shared.upgrade()?;
            let image = shared.controller.image();
            Destination::broker(&shared.config, &shared.cluster_id, image.broker(to)?)
        };
        let timeout = explicit_timeout(core.config(), REQUEST_TIMEOUT).unwrap_or(TIMEOUT);
        Link::start_with(Arc::clone(&core.shared.security.to_brokers), Box::new(locate), timeout)
    };
    core.nodes.0.borrow_mut().entry((to, key)).or_insert_with(new).clone()
}

/// Sends a request to another broker; `api` is the key and the newest version to negotiate.
/// Returns `None` if there is no response.
pub async fn ask<Q: Encodable, R: Decodable>(
    core: &Rc<Core>,
    to: BrokerId,
    api: (i16, i16),
    request: &Q,
) -> Option<R> {
    link(core, to, api.0).ask(api, request).await
}

/// As [`ask`], for an encoded request of one version. Returns the body of the response.
pub(crate) async fn send(
    core: &Core,
    to: BrokerId,
    (key, version): (i16, i16),
    body: Bytes,
) -> Option<Bytes> {
    let (sender, response) = tokio::sync::oneshot::channel();
    let then = Box::new(move |response| drop(sender.send(response)));
    link(core, to, key).send(Call { key, version, body, then });
    response.await.ok().flatten()
}
