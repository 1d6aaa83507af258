//! The CONTROLLER listener. Other controllers are answered in whatever order the quorum has answers; brokers and administrators in the
//! order of their requests.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use controller::peers::{Answer, Heard, Standing, Token, wire};
use protocol_compat::frame::{RequestHeader, read_flexible_header, read_header};
use protocol_compat::ids::{BrokerEpoch, BrokerId, LeaderEpoch};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

use super::{Asker, HEARTBEAT, Links, answer_header, failure_detector};
use crate::net::link::{frame, read_frame};
use crate::runtime::host::{
    self, BoundListener, OwnedReadHalf, OwnedWriteHalf, TcpListener, TcpStream,
};

/// Requests that wait for answers, of all nodes together: each has one or two.
const ASKERS_MAX: usize = 4_096;
/// Answers that wait until a node reads them.
const UNREAD_MAX: usize = 64;

pub(super) async fn run(links: Links, listener: BoundListener) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                let links = links.clone();
                host::spawn(async move {
                    let mut visitor = Visitor { links, broker: None };
                    if let Err(error) = visitor.serve(stream).await {
                        tracing::debug!(%address, %error, "a connection to the controller ended");
                    }
                    if let Some((id, epoch)) = visitor.broker {
                        failure_detector::cut(visitor.links, id, epoch).await;
                    }
                });
            }
            // Out of descriptors, as a rule: others may come free.
            Err(error) => {
                tracing::warn!(%error, "a connection to the controller was not taken");
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
        }
    }
}

/// The other side of a connection.
struct Visitor {
    links: Links,
    /// The broker that sends its heartbeats here, with its epoch.
    broker: Option<(BrokerId, BrokerEpoch)>,
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl Visitor {
    async fn serve(&mut self, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        // Machines that are gone do not close their connections.
        host::set_keepalive(&stream)?;
        let (input, output) = stream.into_split();
        let (frames, unsent) = mpsc::channel(UNREAD_MAX);
        let writing = host::spawn(write(output, unsent));
        let ended = self.read(input, frames).await;
        writing.abort();
        ended
    }

    async fn read(
        &mut self,
        mut input: OwnedReadHalf,
        frames: mpsc::Sender<Bytes>,
    ) -> io::Result<()> {
        loop {
            let read = read_frame(&mut input).await?;
            let is_of_quorum = read.len() >= 4 && {
                let mut start = &read[..4];
                let (key, version) = (start.get_i16(), start.get_i16());
                let is_it = |&(of, min, max): &_| of == key && (min..=max).contains(&version);
                wire::VERSIONS.iter().any(is_it)
            };
            if is_of_quorum {
                let (header, body) =
                    read_flexible_header(read).map_err(|error| invalid(error.to_string()))?;
                self.hear(&header, &body, &frames).await?;
                continue;
            }
            let (header, body) = read_header(read).map_err(|error| invalid(error.to_string()))?;
            self.note_heartbeat(&header, &body);
            let controller = self.links.controller();
            let controller = controller.ok_or_else(|| io::Error::other("it is starting"))?;
            let shared = &self.links.shared;
            let own = (&shared.speaker, &*shared.config);
            let answer = crate::api::controller::answer(controller, own, &header, body);
            let answer = answer.await.map_err(|error| invalid(error.to_string()))?;
            if frames.send(answer).await.is_err() {
                return Ok(());
            }
        }
    }

    /// The first two fields of every version say who sends it.
    fn note_heartbeat(&mut self, header: &RequestHeader, body: &[u8]) {
        if header.api_key == HEARTBEAT && body.len() >= 12 {
            let mut body = body;
            self.broker = Some((BrokerId(body.get_i32()), BrokerEpoch(body.get_i64())));
        }
    }

    /// Gives a message of another node to the quorum, which answers when it can.
    async fn hear(
        &self,
        header: &RequestHeader,
        body: &[u8],
        frames: &mpsc::Sender<Bytes>,
    ) -> io::Result<()> {
        static TOKENS: AtomicU64 = AtomicU64::new(0);
        let (key, correlation_id) = (header.api_key, header.correlation_id);
        match self.links.shared.speaker.read_request(key, header.api_version, body) {
            Ok(request) => {
                let token = Token(TOKENS.fetch_add(1, Ordering::Relaxed));
                let asker = Asker { api_key: key, correlation_id, frames: frames.clone() };
                let mut askers = self.links.askers();
                // Of connections that are gone.
                askers.retain(|_, asker| !asker.frames.is_closed());
                if askers.len() >= ASKERS_MAX {
                    return Err(io::Error::other("more is asked than can be answered"));
                }
                askers.insert(token, asker);
                drop(askers);
                self.links.hear(Heard::Asked { token, request });
            }
            Err(code) => {
                let nobody = Standing { epoch: LeaderEpoch(0), leader: None };
                let body = self.links.write_answer(key, nobody, &Answer::Refused(code));
                let _ = frames.send(frame(&answer_header(correlation_id), &body)).await;
            }
        }
        Ok(())
    }
}

async fn write(mut output: OwnedWriteHalf, mut unsent: mpsc::Receiver<Bytes>) {
    while let Some(frame) = unsent.recv().await {
        if output.write_all(&frame).await.is_err() {
            return;
        }
    }
}
