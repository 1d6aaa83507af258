//! What a topic's configs make its leaders reject, so that files can be checked before they are sent.

use kelda_client::admin::{Cluster, Resource};
use kelda_client::connect::Connect;
use kelda_client::producer::Line;
use protocol_compat::compression::Codec;

/// The default has no limits.
#[derive(Clone, Copy, Default)]
pub(crate) struct Limits {
    needs_key: bool,
    bytes_max: Option<usize>,
}

impl Limits {
    /// `None` if the topic does not exist yet, or the user may not read its configs.
    pub(crate) fn of(connect: &Connect, topic: &str, codec: Codec) -> Option<Self> {
        let configs = Cluster::connect(connect).ok()?.configs(Resource::Topic(topic)).ok()?;
        let get = |name| configs.get(name)?.value.as_deref();
        // The limit applies after compression.
        let bytes_max = get("max.message.bytes").filter(|_| codec == Codec::None);
        Some(Self {
            needs_key: get("cleanup.policy").is_some_and(|it| it.contains("compact")),
            bytes_max: bytes_max.and_then(|it| it.parse().ok()),
        })
    }

    pub(crate) fn check(self, line: &Line) -> Result<(), String> {
        let bytes: usize = line.key.iter().chain(&line.value).map(Vec::len).sum();
        if self.needs_key && line.key.is_none() {
            Err("INVALID_RECORD: the topic is compacted, so each record needs a key".to_owned())
        } else if let Some(max) = self.bytes_max.filter(|max| bytes > *max) {
            Err(format!(
                "MESSAGE_TOO_LARGE: {bytes} bytes exceed the topic's max.message.bytes={max}"
            ))
        } else {
            Ok(())
        }
    }
}
