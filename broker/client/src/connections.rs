//! A connection to each broker that a command has used.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::client::{Client, ClientError};
use crate::connect::Connect;

#[derive(Default)]
pub(crate) struct Connections {
    open: BTreeMap<String, Client>,
    reconnects: bool,
}

impl Connections {
    /// Connections that replace themselves once they are stale. A producer must not use these,
    /// because with `acks=0` a closed connection is its only sign of a failure.
    pub(crate) fn reconnecting() -> Self {
        Self { reconnects: true, ..Self::default() }
    }

    /// The connection to an address, which is opened on first use.
    pub(crate) fn to(
        &mut self,
        connect: &Connect,
        address: &str,
    ) -> Result<&mut Client, ClientError> {
        Ok(match self.open.entry(address.to_owned()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(slot) => {
                let addresses = (address, Some(&*connect.bootstrap_server));
                let client =
                    Client::connect_beside(addresses, connect.timeout(), &connect.security)?;
                let client = client.named(&connect.client_id);
                slot.insert(if self.reconnects { client.reconnecting_to(address) } else { client })
            }
        })
    }

    pub(crate) fn remove(&mut self, address: &str) {
        self.open.remove(address);
    }

    pub(crate) fn clear(&mut self) {
        self.open.clear();
    }
}
