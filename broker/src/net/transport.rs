//! The sockets of all Kafka protocol connections, inbound and outbound, and their framing.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, Interest, ReadBuf};
use tokio::time::Instant;

use super::connection::{CloseReason, Peer};
use super::context::is_produce;
use super::scratch::{STEP_BYTES, with_scratch};
use super::tls::Tls;
use crate::runtime::host::{self, OwnedReadHalf, OwnedWriteHalf, TcpStream};
use crate::runtime::out_queue::{OutQueue, Sent};

/// `host:port`, with brackets around an IPv6 address.
pub(crate) fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Opens a TCP connection, for [`super::dial`].
pub(super) async fn connect(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = tokio::time::timeout(timeout, TcpStream::connect(address)).await??;
    configure(&stream)?;
    Ok(stream)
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
pub(crate) fn unmapped(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // A machine that loses power does not close its connections.
    host::set_keepalive(stream)
}

/// With `tls`, the caller runs the handshake first: see [`Reader::handshake_records`].
pub(super) fn split(stream: TcpStream, tls: Option<Tls>) -> (Reader, Writer) {
    let (half, writer) = stream.into_split();
    let (input, last_read) = (Input::default(), Instant::now());
    let reader = Reader { half, input, tls: tls.clone(), is_closed: false, last_read };
    (reader, Writer(writer, tls))
}

/// Reads frames. Its futures can be cancelled without losing bytes.
pub(crate) struct Reader {
    half: OwnedReadHalf,
    input: Input,
    tls: Option<Tls>,
    /// The peer has sent a TLS close_notify.
    is_closed: bool,
    last_read: Instant,
}

impl Reader {
    /// Waits for the next frame of at most `limit` bytes, and returns it without its length.
    pub(crate) async fn frame(&mut self, limit: usize) -> io::Result<Bytes> {
        let too_large = |_| io::Error::other(format!("frame size exceeds {limit} bytes"));
        loop {
            if let Some(frame) = self.buffered_frame(limit).map_err(too_large)? {
                return Ok(frame);
            }
            // The buffer of a larger frame grows only as its bytes arrive.
            let is_medium = (READ_BYTES_MIN..=READ_AHEAD_BYTES_MAX).contains(&self.claimed_size());
            let is_allocated =
                self.input.buffer.capacity() > READ_AHEAD_BYTES_MAX.max(self.claimed_size());
            let count = match is_medium || is_allocated {
                true => self.fill_up_to(usize::MAX).await?,
                false => self.fill().await?,
            };
            self.has_read(count)?;
        }
    }

    fn has_read(&mut self, count: usize) -> io::Result<()> {
        self.last_read = Instant::now();
        if count == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }

    /// When [`Self::frame`] or [`Self::frame_size`] last received bytes.
    pub(super) fn last_read(&self) -> Instant {
        self.last_read
    }

    /// Waits for the length field of the next frame.
    pub(super) async fn frame_size(&mut self) -> io::Result<usize> {
        while self.buffered_bytes() < 4 {
            if self.input.buffer.is_empty() {
                self.wait_idle().await?;
            }
            let count = poll_fn(|context| self.poll_fill(context, self.read_ahead_bytes())).await?;
            self.has_read(count)?;
        }
        Ok(self.claimed_size())
    }

    /// Allocates the buffer for all of the incomplete frame.
    pub(super) fn allocate_frame(&mut self) {
        self.allocate(self.claimed_size() + 4);
    }

    fn allocate(&mut self, size: usize) {
        // The last TLS record may continue with the next frame.
        let spare = if self.tls.is_some() { TLS_RECORD_BYTES + TLS_OVERHEAD } else { 0 };
        if self.input.buffer.capacity() < size + spare {
            self.input.reallocate(size + spare);
        }
    }

    /// Waits until the socket has bytes. Returns false at the end of the stream.
    pub(crate) async fn has_more(&self) -> io::Result<bool> {
        Ok(!self.is_closed && self.half.as_ref().peek(&mut [0]).await? > 0)
    }

    /// The next size of the buffer for the incomplete frame. It is a small multiple of what the
    /// peer has sent of this frame or of the previous one, whatever size the peer claims.
    pub(crate) fn next_capacity(&self) -> usize {
        let earned = (2 * self.input.buffer.len().max(self.input.frame_size)).max(READ_BYTES_MIN);
        let whole = self.claimed_size() + 4;
        if whole <= earned + earned / 2 { whole } else { earned }
    }

    pub(crate) fn buffered_frame(&mut self, limit: usize) -> Result<Option<Bytes>, CloseReason> {
        self.input.next_frame(limit)
    }

    /// The size in the length field of the next frame, or 0 until that has arrived.
    pub(crate) fn claimed_size(&self) -> usize {
        let length = self.input.buffer.first_chunk().map_or(0, |it| i32::from_be_bytes(*it));
        usize::try_from(length).unwrap_or(0)
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.input.buffer.len()
    }

    /// Whether the incomplete frame is a Produce request.
    pub(super) fn is_produce(&self) -> bool {
        self.input.buffer.get(4..).is_some_and(is_produce)
    }

    /// Frees the empty buffer, and waits until the socket may have bytes.
    pub(super) async fn wait_idle(&mut self) -> io::Result<()> {
        self.input.buffer = BytesMut::new();
        if self.is_closed { Ok(()) } else { self.half.readable().await }
    }

    /// Reads once from the socket. Returns 0 at the end of the stream.
    pub(super) async fn fill(&mut self) -> io::Result<usize> {
        if self.input.buffer.is_empty() {
            self.wait_idle().await?;
        }
        poll_fn(|context| self.poll_fill(context, self.input.read_size())).await
    }

    /// As [`Self::fill`], but reads only a small amount, whatever the earlier frames were.
    pub(crate) async fn fill_small(&mut self) -> io::Result<usize> {
        if self.input.buffer.is_empty() {
            self.wait_idle().await?;
        }
        poll_fn(|context| {
            let read = self.poll_fill(context, READ_BYTES_MIN);
            self.shrink(usize::MAX);
            read
        })
        .await
    }

    /// As [`Self::fill`], for the incomplete frame, in a buffer of at most `capacity` bytes.
    pub(crate) async fn fill_up_to(&mut self, capacity: usize) -> io::Result<usize> {
        let size = capacity.min(self.claimed_size() + 4);
        let missing = size - self.input.buffer.len();
        self.allocate(size);
        poll_fn(|context| self.poll_fill(context, missing)).await
    }

    /// How many bytes to ask for while the size of the next frames is only a guess.
    pub(super) fn read_ahead_bytes(&self) -> usize {
        let size = self.input.read_size();
        if size > READ_AHEAD_BYTES_MAX { READ_BYTES_MIN } else { size }
    }

    /// Reads about `size` bytes at most: TLS may add the rest of one record.
    pub(super) fn poll_fill(
        &mut self,
        context: &mut Context<'_>,
        size: usize,
    ) -> Poll<io::Result<usize>> {
        let buffer = &mut self.input.buffer;
        let Some(tls) = &self.tls else {
            if buffer.capacity() == 0
                && self.input.frame_size <= SMALL_FRAME_BYTES
                && size <= READ_BYTES_MIN
            {
                return with_scratch(|scratch| {
                    let mut read = ReadBuf::new(&mut scratch[..size]);
                    ready!(Pin::new(&mut self.half).poll_read(context, &mut read))?;
                    *buffer = read.filled().into();
                    Poll::Ready(Ok(buffer.len()))
                });
            }
            buffer.reserve(size);
            return pin!(self.half.read_buf(&mut buffer.limit(size))).poll(context);
        };
        let before = buffer.len();
        while !self.is_closed && buffer.len() == before {
            self.is_closed = ready!(with_scratch(|scratch| {
                let mut records = ReadBuf::new(&mut scratch[..STEP_BYTES.min(size + TLS_OVERHEAD)]);
                ready!(Pin::new(&mut self.half).poll_read(context, &mut records))?;
                if records.filled().is_empty() {
                    return Poll::Ready(Ok(true));
                }
                // A small request must not leave a large buffer behind.
                let size = if size > READ_BYTES_MIN { size } else { records.filled().len() };
                if buffer.capacity() - buffer.len() < size {
                    buffer.reserve(size + TLS_OVERHEAD);
                }
                Poll::Ready(tls.decrypt(records.filled(), buffer, self.half.as_ref()))
            }))?;
        }
        Poll::Ready(Ok(buffer.len() - before))
    }

    /// Replaces a buffer that is mostly unused, because a frame keeps all of its buffer alive.
    /// The buffer keeps its room for a frame of which at least `begun` bytes have arrived.
    pub(super) fn shrink(&mut self, begun: usize) {
        let have = self.input.buffer.len();
        let needed = if have >= begun { have.max(self.claimed_size()) } else { have };
        if self.input.buffer.capacity() > 2 * needed + TLS_OVERHEAD {
            self.detach();
        }
    }

    /// Copies the buffered bytes, so that they do not keep the memory of earlier frames alive.
    pub(crate) fn detach(&mut self) {
        self.input.reallocate(self.input.buffer.len());
    }

    pub(super) fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// Sends this side's handshake messages, and waits for bytes from the peer, which the caller
    /// passes to [`Self::decrypt`]. Returns `None` when the handshake is complete.
    pub(super) async fn handshake_records(&mut self) -> io::Result<Option<BytesMut>> {
        let Some(tls) = &self.tls else { return Ok(None) };
        flush(tls, self.half.as_ref()).await?;
        if !tls.is_handshaking() {
            return Ok(None);
        }
        self.half.readable().await?;
        let mut records = BytesMut::with_capacity(HANDSHAKE_READ_BYTES);
        if self.is_closed || self.half.read_buf(&mut records).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Some(records))
    }

    /// As [`Self::decrypt`], on the thread for handshakes.
    pub(super) async fn decrypt_elsewhere(&mut self, records: BytesMut) -> io::Result<()> {
        let Some(tls) = &self.tls else { return Ok(()) };
        let (session, mut plaintext) = (tls.clone(), BytesMut::new());
        let step = move || Ok((session.process(&records, &mut plaintext)?, plaintext));
        let result: io::Result<_> = super::handshakes::run(step).await?;
        let (is_closed, plaintext) = result.inspect_err(|_| tls.send_alert(self.half.as_ref()))?;
        self.is_closed = is_closed;
        self.input.buffer.extend_from_slice(&plaintext);
        Ok(())
    }

    pub(super) fn decrypt(&mut self, records: &[u8]) -> io::Result<()> {
        let Some(tls) = &self.tls else { return Ok(()) };
        self.is_closed = tls.decrypt(records, &mut self.input.buffer, self.half.as_ref())?;
        Ok(())
    }
}

/// Waits until the socket has taken all encrypted records.
async fn flush(tls: &Tls, socket: &TcpStream) -> io::Result<()> {
    let mut result = would_block(tls.flush(socket));
    while result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
        socket.writable().await?;
        result = socket.try_io(Interest::WRITABLE, || would_block(tls.flush(socket)));
    }
    result
}

fn would_block(sent: io::Result<Sent>) -> io::Result<()> {
    match sent? {
        Sent::All => Ok(()),
        Sent::Full => Err(io::ErrorKind::WouldBlock.into()),
    }
}

/// Writes frames from one task.
pub(crate) struct Writer(OwnedWriteHalf, Option<Tls>);

impl Writer {
    pub(crate) async fn write(&mut self, frame: &[u8]) -> io::Result<()> {
        let Some(tls) = &self.1 else { return self.0.write_all(frame).await };
        for step in frame.chunks(STEP_BYTES) {
            tls.encrypt(step)?;
            flush(tls, self.0.as_ref()).await?;
        }
        Ok(())
    }

    pub(super) fn into_queue_writer(self) -> QueueWriter {
        QueueWriter(Arc::new(self.0), self.1)
    }
}

/// Writes queued responses without blocking, and on plaintext file ranges with `sendfile`.
#[derive(Debug)]
pub(super) struct QueueWriter(Arc<OwnedWriteHalf>, Option<Tls>);

impl QueueWriter {
    fn socket(&self) -> &TcpStream {
        OwnedWriteHalf::as_ref(&self.0)
    }

    /// Lets another thread shut the socket down.
    pub(super) fn handle(&self) -> Arc<OwnedWriteHalf> {
        Arc::clone(&self.0)
    }

    pub(super) fn send(&self, queue: &mut OutQueue) -> io::Result<Sent> {
        match &self.1 {
            None => host::send(self.socket(), queue),
            Some(tls) => tls.send(self.socket(), queue),
        }
    }

    pub(super) fn has_tls(&self) -> bool {
        self.1.is_some()
    }

    pub(super) async fn writable(&self) -> io::Result<()> {
        self.socket().writable().await
    }

    /// Sends after [`Self::writable`]. Fails with `WouldBlock` if the socket is full again.
    pub(super) fn resume(&self, queue: &mut OutQueue) -> io::Result<()> {
        self.socket().try_io(Interest::WRITABLE, || would_block(self.send(queue)))
    }

    /// Waits until the peer sends more bytes or closes the connection.
    pub(super) async fn peer_is_readable(&self) {
        let _ = self.socket().peek(&mut [0]).await;
    }

    pub(super) fn shut_down(&self) {
        if let Some(tls) = &self.1 {
            tls.close(self.socket());
        }
        host::shut_down(self.socket());
    }
}

/// Room for the headers and tags of the TLS records in one read.
const TLS_OVERHEAD: usize = 512;

/// The most plaintext that one TLS record has.
const TLS_RECORD_BYTES: usize = 16 << 10;
/// After a larger frame, the next one is not assumed to be as large.
const READ_AHEAD_BYTES_MAX: usize = 2 << 20;
/// One flight of a typical handshake.
const HANDSHAKE_READ_BYTES: usize = 8 << 10;

/// After a frame of at most this size, copying what arrives costs less than allocating room for it.
const SMALL_FRAME_BYTES: usize = 1 << 10;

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

    fn reallocate(&mut self, capacity: usize) {
        let mut buffer = BytesMut::with_capacity(capacity);
        buffer.extend_from_slice(&self.buffer);
        self.buffer = buffer;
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

    #[tokio::test]
    async fn frames_of_any_size_follow_small_ones_whole() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).await;
        let (mut reader, _writer) = split(stream.expect("connected"), None);
        let (mut peer, _) = listener.accept().await.expect("accepted");
        for size in [1, SMALL_FRAME_BYTES, 7, READ_BYTES_MIN - 4, 7, READ_BYTES_MIN, 7, 1 << 20] {
            let body = Vec::from_iter((0..=250).cycle().take(size));
            let frame = [&u32::try_from(size).expect("small").to_be_bytes(), &body[..]].concat();
            let (sent, read) = tokio::join!(peer.write_all(&frame), reader.frame(size));
            assert!(sent.is_ok() && read.expect("a frame") == body, "{size}");
        }
        drop(peer);
        assert_eq!(reader.frame(7).await.expect_err("closed").kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn equal_frames_are_read_whole() {
        let mut equal = input(&[]);
        equal.frame_size = 50_004;
        assert_eq!(equal.read_size(), 2 * 50_004);
    }
}
