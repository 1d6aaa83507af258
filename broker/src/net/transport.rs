//! The sockets of all Kafka protocol connections, inbound and outbound, and their framing.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};

use super::connection::{CloseReason, Peer};
use crate::runtime::host::{self, OwnedReadHalf, OwnedWriteHalf, TcpStream};
use crate::runtime::out_queue::{OutQueue, Sent};

/// `host:port`, with brackets around an IPv6 address.
pub(crate) fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Connects to another node.
pub(crate) async fn connect(address: &str, timeout: Duration) -> io::Result<(Reader, Writer)> {
    let stream = tokio::time::timeout(timeout, TcpStream::connect(address)).await??;
    configure(&stream)?;
    Ok(split(stream))
}

/// Checks that one of the addresses accepts connections, and sends nothing.
pub(crate) async fn probe(addresses: &[SocketAddr], timeout: Duration) -> io::Result<()> {
    tokio::time::timeout(timeout, TcpStream::connect(addresses)).await?.map(drop)
}

/// Configures an accepted socket, and describes its peer.
pub(crate) fn accepted(
    stream: &TcpStream,
    address: SocketAddr,
    listener: Arc<str>,
) -> io::Result<Peer> {
    configure(stream)?;
    Ok(Peer::new(unmapped(address), unmapped(stream.local_addr()?), listener))
}

/// IPv4 clients of a socket that serves both show as IPv6 addresses.
pub(super) fn unmapped(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // A machine that loses power does not close its connections.
    host::set_keepalive(stream)
}

pub(crate) fn split(stream: TcpStream) -> (Reader, Writer) {
    let (reader, writer) = stream.into_split();
    (Reader { half: reader, input: Input::default() }, Writer(writer))
}

/// Reads frames. Its futures can be cancelled without losing bytes.
pub(crate) struct Reader {
    half: OwnedReadHalf,
    input: Input,
}

impl Reader {
    /// Waits for the next frame of at most `limit` bytes, and returns it without its length.
    pub(crate) async fn frame(&mut self, limit: usize) -> io::Result<Bytes> {
        loop {
            let too_large = |_| io::Error::other(format!("frame size exceeds {limit} bytes"));
            if let Some(frame) = self.buffered_frame(limit).map_err(too_large)? {
                return Ok(frame);
            }
            if self.fill().await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    pub(super) fn buffered_frame(&mut self, limit: usize) -> Result<Option<Bytes>, CloseReason> {
        self.input.next_frame(limit)
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.input.buffer.len()
    }

    /// Reads once from the socket. Returns 0 at the end of the stream.
    pub(super) async fn fill(&mut self) -> io::Result<usize> {
        self.input.read(&mut self.half).await
    }
}

/// Writes frames from one task.
pub(crate) struct Writer(OwnedWriteHalf);

impl Writer {
    pub(crate) async fn write(&mut self, frame: &[u8]) -> io::Result<()> {
        self.0.write_all(frame).await
    }

    pub(super) fn into_queue_writer(self) -> QueueWriter {
        QueueWriter(Arc::new(self.0))
    }
}

/// Writes queued responses without blocking, and file ranges with `sendfile`.
#[derive(Debug)]
pub(super) struct QueueWriter(Arc<OwnedWriteHalf>);

impl QueueWriter {
    fn socket(&self) -> &TcpStream {
        OwnedWriteHalf::as_ref(&self.0)
    }

    /// Lets another thread shut the socket down.
    pub(super) fn handle(&self) -> Arc<OwnedWriteHalf> {
        Arc::clone(&self.0)
    }

    pub(super) fn send(&self, queue: &mut OutQueue) -> io::Result<Sent> {
        host::send(self.socket(), queue)
    }

    pub(super) async fn writable(&self) -> io::Result<()> {
        self.socket().writable().await
    }

    /// Sends after [`Self::writable`]. Fails with `WouldBlock` if the socket is full again.
    pub(super) fn resume(&self, queue: &mut OutQueue) -> io::Result<()> {
        self.socket().try_io(Interest::WRITABLE, || match self.send(queue)? {
            Sent::All => Ok(()),
            Sent::Full => Err(io::ErrorKind::WouldBlock.into()),
        })
    }

    /// Waits until the peer sends more bytes or closes the connection.
    pub(super) async fn peer_is_readable(&self) {
        let _ = self.socket().peek(&mut [0]).await;
    }

    pub(super) fn shut_down(&self) {
        host::shut_down(self.socket());
    }
}

/// Least size of a read buffer.
const READ_BYTES_MIN: usize = 16 << 10;

/// A read buffer of large frames holds as many whole frames as fit in this.
const READ_BYTES_LARGE: usize = 128 << 10;

/// Bytes that came in and are not yet a whole frame.
#[derive(Debug, Default)]
struct Input {
    buffer: BytesMut,
    /// Size of the last frame with its length field: the next ones are likely as large.
    frame_size: usize,
}

impl Input {
    /// Cuts the next frame, without its length field.
    fn next_frame(&mut self, limit: usize) -> Result<Option<Bytes>, CloseReason> {
        let Some(length) = self.buffer.first_chunk::<4>() else { return Ok(None) };
        let length = i32::from_be_bytes(*length);
        let size = usize::try_from(length).map_err(|_| CloseReason::FrameLength(length))?;
        if size > limit {
            return Err(CloseReason::FrameLength(length));
        }
        if self.buffer.len() < size + 4 {
            return Ok(None);
        }
        self.buffer.advance(4);
        self.frame_size = size + 4;
        Ok(Some(self.buffer.split_to(size).freeze()))
    }

    /// How many bytes the next read should ask for. A peer that claims a large frame makes us hold at most twice what it sent.
    fn read_size(&self) -> usize {
        let have = self.buffer.len();
        let claimed = self.buffer.first_chunk::<4>().map(|length| {
            usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0).saturating_add(4)
        });
        match claimed {
            Some(size) if size > have => {
                let missing = size - have;
                let room = missing.min(READ_BYTES_MIN.max(self.frame_size).max(have));
                if room == missing && missing < READ_BYTES_MIN && self.frame_size < READ_BYTES_MIN {
                    READ_BYTES_MIN
                } else {
                    room
                }
            }
            _ if self.frame_size >= READ_BYTES_MIN => {
                // Whole frames: a partial one at the end would have to be copied to the next buffer.
                (READ_BYTES_LARGE / self.frame_size).max(1) * self.frame_size - have.min(4)
            }
            _ => READ_BYTES_MIN,
        }
    }

    async fn read(&mut self, reader: &mut OwnedReadHalf) -> io::Result<usize> {
        if self.buffer.is_empty() {
            // An idle connection holds no buffer.
            self.buffer = BytesMut::new();
            reader.readable().await?;
        }
        let size = self.read_size();
        self.buffer.reserve(size);
        reader.read_buf(&mut (&mut self.buffer).limit(size)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(bytes: &[u8]) -> Input {
        Input { buffer: BytesMut::from(bytes), frame_size: 0 }
    }

    #[test]
    fn frames_are_cut_where_their_lengths_say() {
        let mut input = input(&[0, 0, 0, 2, 7, 8, 0, 0, 0, 0, 0, 0]);
        assert_eq!(input.next_frame(10).expect("frame").expect("whole"), &[7, 8][..]);
        assert_eq!(input.next_frame(10).expect("frame").expect("whole"), &[][..]);
        assert!(input.next_frame(10).expect("no error").is_none());
    }

    #[test]
    fn lengths_out_of_bounds_end_the_connection() {
        assert!(matches!(
            input(&[255, 255, 255, 255]).next_frame(10),
            Err(CloseReason::FrameLength(-1))
        ));
        assert!(matches!(input(&[0, 0, 0, 11]).next_frame(10), Err(CloseReason::FrameLength(11))));
        let http = input(b"GET / HTTP/1.1").next_frame(10).expect_err("no frame").to_string();
        assert_eq!(http, "received HTTP on a plaintext Kafka listener");
    }

    #[test]
    fn a_claimed_length_reserves_no_more_than_was_sent() {
        assert_eq!(input(&[0x7f, 0, 0, 0]).read_size(), READ_BYTES_MIN);
        let mut half = input(&[0x7f, 0, 0, 0]);
        half.buffer.resize(1 << 20, 0);
        assert_eq!(half.read_size(), 1 << 20);
    }

    #[test]
    fn equal_frames_are_read_whole() {
        let mut equal = input(&[]);
        equal.frame_size = 50_004;
        assert_eq!(equal.read_size(), 2 * 50_004);
    }
}
