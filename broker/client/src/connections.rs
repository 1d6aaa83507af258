//! A connection to each broker that a command has used.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::client::{Client, ClientError};
use crate::connect::Connect;

#[derive(Default)]
pub(crate) struct Connections(BTreeMap<String, Client>);

impl Connections {
    /// The connection to an address, which is opened on first use.
    pub(crate) fn to(
        &mut self,
        connect: &Connect,
        address: &str,
    ) -> Result<&mut Client, ClientError> {
        Ok(match self.0.entry(address.to_owned()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(slot) => slot.insert(connect.client_of(address)?),
        })
    }

    pub(crate) fn remove(&mut self, address: &str) {
        self.0.remove(address);
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
