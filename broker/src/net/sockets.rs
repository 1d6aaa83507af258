//! The client sockets of all cores, so that another thread can disconnect the clients of a core
//! that is blocked.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::runtime::host::{self, OwnedWriteHalf};
use crate::runtime::placement::CoreId;

/// Sockets by core and connection number.
type Sockets = BTreeMap<(u16, u64), Arc<OwnedWriteHalf>>;

/// The open client sockets of a broker. A core takes the lock only when a connection opens or ends.
#[derive(Debug, Default)]
pub(crate) struct OpenSockets(Mutex<Sockets>);

impl OpenSockets {
    fn lock(&self) -> MutexGuard<'_, Sockets> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn insert(&self, core: CoreId, connection: u64, socket: Arc<OwnedWriteHalf>) {
        self.lock().insert((core.0, connection), socket);
    }

    pub(super) fn remove(&self, core: CoreId, connection: u64) {
        self.lock().remove(&(core.0, connection));
    }

    /// Shuts down every open connection. Peers see the end of the stream at once; each core
    /// releases its connections when it next runs.
    pub(crate) fn shut_down_all(&self) {
        let sockets = std::mem::take(&mut *self.lock());
        for socket in sockets.values() {
            host::shut_down(OwnedWriteHalf::as_ref(socket));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn another_thread_disconnects_the_peer() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let stream = host::TcpStream::connect(&address).await.expect("connected");
        let (mut peer, _) = listener.accept().await.expect("accepted");
        let (_reader, writer) = stream.into_split();
        let (sockets, writer) = (OpenSockets::default(), Arc::new(writer));
        sockets.insert(CoreId(0), 1, Arc::clone(&writer));
        std::thread::spawn(move || sockets.shut_down_all()).join().expect("no panic");
        assert_eq!(peer.read(&mut [0]).await.expect("end of stream"), 0);
    }
}
