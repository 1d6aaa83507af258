//! Accepts connections on the controller listener and passes their frames to the request pipeline.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::api::controller::Session;
use crate::kraft::{Links, failure_detector};
use crate::net::link::FRAME_BYTES_MAX;
use crate::net::{CloseReason, transport};
use crate::runtime::host::{self, BoundListener, TcpListener, TcpStream};

/// Responses that may wait for a peer to read them.
const UNREAD_MAX: usize = 64;
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub(super) async fn run(links: Links, listener: BoundListener) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let name: Arc<str> =
        links.config().controller_listener_names.first().map_or("", String::as_str).into();
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                let served = serve(links.clone(), stream, address, Arc::clone(&name));
                host::spawn(async move {
                    if let Err(error) = served.await {
                        tracing::debug!(%address, %error, "controller connection closed");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a controller connection; retrying");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn serve(
    links: Links,
    stream: TcpStream,
    address: SocketAddr,
    listener: Arc<str>,
) -> Result<(), CloseReason> {
    let peer = transport::accepted(&stream, address, listener)?;
    let (mut reader, mut writer) = transport::split(stream);
    let (responses, mut unsent) = mpsc::channel::<Bytes>(UNREAD_MAX);
    let writing = host::spawn(async move {
        while let Some(frame) = unsent.recv().await
            && writer.write(&frame).await.is_ok()
        {}
    });
    let mut session = Session::new(
        links.clone(),
        peer,
        crate::net::principal::Principal::anonymous(),
        kelda_config::SecurityProtocol::Plaintext,
        responses,
    );
    let reading = async {
        loop {
            session.handle(reader.frame(FRAME_BYTES_MAX).await?).await?;
        }
    };
    let ended = reading.await;
    writing.abort();
    drop(reader);
    if let Some((id, epoch)) = session.into_broker() {
        failure_detector::cut(links, id, epoch).await;
    }
    ended
}
