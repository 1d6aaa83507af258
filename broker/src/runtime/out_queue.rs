//! What waits to be sent on one connection: bytes, and slices of files that go out by sendfile.
//!
//! A sendfile call pushes its last bytes at once, and the few bytes that end an answer would wake its reader a second time.
//! So the socket is corked for a small answer where bytes follow a slice: the CPU of a fetch of 64 KiB fell by a quarter.
//! Large answers lose by it (1 MiB: 2.4 times the CPU), since a corked socket sends nothing but full segments.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;

use bytes::{Buf, Bytes, BytesMut};
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use storage::disk::{FileRef, parts};

/// Pieces of bytes that one `sendmsg` gathers.
const PIECES_MAX: usize = 64;
/// Below this a slice is read and sent with its neighbours: one system call less than sendfile
/// (docs/decisions gives the measured threshold).
const SENDFILE_MIN: u32 = 4096;
/// Among several slices, each sendfile call also costs a `sendmsg` and a TCP segment.
const SENDFILE_AMONG_MANY_MIN: u32 = 16 << 10;
/// Up to so many bytes the socket is corked: what fits one segment of the loopback device.
const CORK_MAX: usize = 64 << 10;
/// A queue that held more than this frees its buffers once it is empty.
const KEPT_BYTES_MAX: usize = 4 << 10;
/// The most that a frugal queue reads ahead: one TLS record.
const FRUGAL_BYTES: usize = 16 << 10;
/// Bytes handed to one sendfile call.
const SENDFILE_MAX: u32 = 1 << 20;

#[derive(Debug)]
enum Piece {
    Bytes(Bytes),
    /// Records that their log holds in memory, and has charged to the budget.
    Cached(Bytes),
    File {
        file: FileRef,
        pos: u64,
        len: u32,
    },
}

/// A queue of pieces, with a buffer at its end for answers that are being encoded.
#[derive(Debug, Default)]
pub(crate) struct OutQueue {
    pieces: VecDeque<Piece>,
    tail: BytesMut,
    /// Bytes of all pieces, the tail not counted.
    queued: usize,
    /// Something of what was queued is in the socket.
    begun: bool,
    /// The socket holds back what is not a full segment.
    corked: bool,
    /// The part of `queued` that is in files or in the memory of logs.
    in_files: usize,
    /// The most that was in memory since the queue was empty. A piece that is partly sent keeps
    /// all of its memory, and so do its neighbours from the same buffer.
    peak: usize,
    /// Memory is scarce, so slices are read only just before they are sent.
    is_frugal: bool,
}

/// How far sending got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sent {
    /// Everything is in the socket.
    All,
    /// The socket is full: wait until it is writable.
    Full,
}

impl OutQueue {
    /// The buffer at the end of the queue, for encoding in place.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.tail
    }

    /// Appends bytes without a copy when they are many.
    pub(crate) fn push_bytes(&mut self, bytes: Bytes) {
        if bytes.len() <= 1024 {
            self.tail.extend_from_slice(&bytes);
        } else {
            self.seal_tail();
            self.queued += bytes.len();
            self.pieces.push_back(Piece::Bytes(bytes));
        }
    }

    /// Appends a slice of a file. The file stays open until it is sent.
    pub(crate) fn push_file(&mut self, file: FileRef, pos: u64, len: u32) {
        if is_memory_only(&file, pos, len) {
            // Their owner may drop these records and its charge, so they count as the queue's.
            let held: usize = file.in_memory().iter().map(|(_, bytes)| bytes.len()).sum();
            for bytes in parts(&*file, pos..pos + u64::from(len)).filter_map(|(_, bytes)| bytes) {
                self.push_bytes(if held / 2 > len as usize {
                    bytes.to_vec().into()
                } else {
                    bytes
                });
            }
        } else if len > 0 {
            self.seal_tail();
            self.queued += len as usize;
            self.in_files += len as usize;
            for (range, bytes) in parts(&*file, pos..pos + u64::from(len)) {
                let len = u32::try_from(range.end - range.start).unwrap_or(len);
                let in_file = || Piece::File { file: FileRef::clone(&file), pos: range.start, len };
                self.pieces.push_back(bytes.map_or_else(in_file, Piece::Cached));
            }
        }
    }

    /// Appends all of another queue.
    pub(crate) fn append(&mut self, mut other: Self) {
        if other.pieces.is_empty() && self.pieces.is_empty() && self.tail.is_empty() {
            *self = other;
            return;
        }
        if !other.pieces.is_empty() {
            self.seal_tail();
            self.queued += other.queued;
            self.in_files += other.in_files;
            self.pieces.append(&mut other.pieces);
        }
        self.tail.extend_from_slice(&other.tail);
    }

    /// Bytes that wait.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.queued + self.tail.len()
    }

    /// Whether nothing waits.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.tail.is_empty()
    }

    /// An estimate of the memory that the queue keeps allocated.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.peak.max(self.len() - self.in_files + self.pieces.len() * size_of::<Piece>())
    }

    /// Whether the queue keeps a file open.
    pub(crate) fn holds_file(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::File { .. }))
    }

    pub(crate) fn set_frugal(&mut self, is_frugal: bool) {
        self.is_frugal = is_frugal;
    }

    /// The most that [`Self::take_into`] moves into a buffer of this size.
    pub(crate) fn step_bytes(&self, buffer_bytes: usize) -> usize {
        if self.is_frugal { buffer_bytes.min(FRUGAL_BYTES) } else { buffer_bytes }
    }

    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            let bytes = self.tail.split().freeze();
            self.queued += bytes.len();
            self.pieces.push_back(Piece::Bytes(bytes));
        }
    }

    /// Sends until all is sent or the socket is full. Never blocks on the socket.
    ///
    /// Only the socket's own word counts as full: it tells of room again only after it has refused something, and a short
    /// count may have other reasons (a page of the file that was not there, a signal).
    ///
    /// # Errors
    /// The connection or the file is broken; what was sent is unknown.
    pub(crate) fn send(&mut self, socket: BorrowedFd<'_>) -> io::Result<Sent> {
        if self.pieces.is_empty() && (1..=KEPT_BYTES_MAX).contains(&self.tail.len()) {
            self.send_tail(socket)?;
        }
        self.seal_tail();
        self.peak = self.memory_bytes();
        let begun = std::mem::replace(&mut self.begun, true);
        if !begun && self.queued <= CORK_MAX && self.has_bytes_after_a_slice() {
            self.cork(socket, true);
        }
        while let Some(first) = self.pieces.front_mut() {
            let sent = match first {
                Piece::Bytes(_) | Piece::Cached(_) => {
                    self.read_small_slices()?;
                    self.send_bytes(socket)?
                }
                Piece::File { file, pos, len } if *len < SENDFILE_MIN || file.fd().is_none() => {
                    let bytes = read_slice(file, *pos, *len)?;
                    self.in_files -= bytes.len();
                    *first = Piece::Bytes(bytes);
                    continue;
                }
                Piece::File { .. } => self.send_file(socket)?,
            };
            if sent == Sent::Full {
                return Ok(Sent::Full);
            }
        }
        self.begun = false;
        if self.corked {
            self.cork(socket, false);
        }
        if std::mem::take(&mut self.peak).max(self.tail.capacity()) > KEPT_BYTES_MAX {
            *self = Self::default();
        }
        Ok(Sent::All)
    }

    /// Moves the front of the queue into `out`, for a connection that cannot use `sendfile`.
    /// Returns the number of bytes. A queue that becomes empty releases its buffers.
    pub(crate) fn take_into(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.seal_tail();
        self.peak = self.memory_bytes();
        let step = self.step_bytes(out.len());
        let (out, mut filled) = (&mut out[..step], 0);
        while filled < out.len()
            && let Some(piece) = self.pieces.front_mut()
        {
            let room = &mut out[filled..];
            let (size, left) = match piece {
                Piece::Bytes(bytes) => {
                    let size = bytes.len().min(room.len());
                    bytes.copy_to_slice(&mut room[..size]);
                    (size, bytes.len())
                }
                Piece::Cached(bytes) => {
                    let size = bytes.len().min(room.len());
                    bytes.copy_to_slice(&mut room[..size]);
                    self.in_files -= size;
                    (size, bytes.len())
                }
                Piece::File { file, pos, len } => {
                    let size = (*len).min(u32::try_from(room.len()).unwrap_or(u32::MAX));
                    read_exact(file, &mut room[..size as usize], *pos)?;
                    *pos += u64::from(size);
                    *len -= size;
                    self.in_files -= size as usize;
                    (size as usize, *len as usize)
                }
            };
            filled += size;
            self.queued -= size;
            if left == 0 {
                self.pieces.pop_front();
            }
        }
        if self.pieces.is_empty() {
            *self = Self { is_frugal: self.is_frugal, ..Self::default() };
        }
        Ok(filled)
    }

    /// Reads the small slices at the front, so that one `sendmsg` covers many partitions.
    fn read_small_slices(&mut self) -> io::Result<()> {
        let below = if self.pieces.len() > 3 { SENDFILE_AMONG_MANY_MIN } else { SENDFILE_MIN };
        let count = if self.is_frugal { 2 } else { PIECES_MAX };
        for piece in self.pieces.iter_mut().take(count) {
            match piece {
                Piece::Bytes(_) | Piece::Cached(_) => {}
                Piece::File { file, pos, len } if *len < below => {
                    let bytes = read_slice(file, *pos, *len)?;
                    self.in_files -= bytes.len();
                    *piece = Piece::Bytes(bytes);
                }
                Piece::File { .. } => break,
            }
        }
        Ok(())
    }

    fn has_bytes_after_a_slice(&self) -> bool {
        let is_slice =
            |piece: &Piece| matches!(piece, Piece::File { len, .. } if *len >= SENDFILE_MIN);
        let first = self.pieces.iter().position(is_slice);
        first.is_some_and(|at| at + 1 < self.pieces.len())
    }

    /// A socket that knows no cork sends in more segments, which is as right.
    fn cork(&mut self, socket: BorrowedFd<'_>, on: bool) {
        self.corked = rustix::net::sockopt::set_tcp_cork(socket, on).is_ok() && on;
    }

    /// Sends small responses from the buffer in which they were encoded, so that it stays whole.
    fn send_tail(&mut self, socket: BorrowedFd<'_>) -> io::Result<()> {
        match rustix::net::send(socket, &self.tail, SendFlags::NOSIGNAL) {
            Ok(sent) if sent == self.tail.len() => self.tail.clear(),
            Ok(sent) => self.tail.advance(sent),
            Err(rustix::io::Errno::INTR | rustix::io::Errno::AGAIN) => {}
            Err(errno) => return Err(errno.into()),
        }
        Ok(())
    }

    fn send_bytes(&mut self, socket: BorrowedFd<'_>) -> io::Result<Sent> {
        let mut slices = [IoSlice::new(&[]); PIECES_MAX];
        let mut count = 0;
        let mut more = SendFlags::empty();
        for piece in &self.pieces {
            let (Piece::Bytes(bytes) | Piece::Cached(bytes)) = piece else {
                more = SendFlags::MORE;
                break;
            };
            if count == PIECES_MAX {
                break;
            }
            slices[count] = IoSlice::new(bytes);
            count += 1;
        }
        let flags = SendFlags::NOSIGNAL | more;
        let sent =
            match sendmsg(socket, &slices[..count], &mut SendAncillaryBuffer::default(), flags) {
                Ok(sent) => sent,
                Err(rustix::io::Errno::INTR) => return Ok(Sent::All),
                Err(rustix::io::Errno::AGAIN) => return Ok(Sent::Full),
                Err(errno) => return Err(errno.into()),
            };
        self.consume_bytes(sent);
        Ok(Sent::All)
    }

    fn consume_bytes(&mut self, mut sent: usize) {
        self.queued -= sent;
        while sent > 0 {
            let bytes = match self.pieces.front_mut() {
                Some(Piece::Bytes(bytes)) => bytes,
                Some(Piece::Cached(bytes)) => {
                    self.in_files -= bytes.len().min(sent);
                    bytes
                }
                _ => return,
            };
            if bytes.len() > sent {
                bytes.advance(sent);
                return;
            }
            sent -= bytes.len();
            self.pieces.pop_front();
        }
    }

    fn send_file(&mut self, socket: BorrowedFd<'_>) -> io::Result<Sent> {
        let Some(Piece::File { file, pos, len }) = self.pieces.front_mut() else {
            return Ok(Sent::All);
        };
        let Some(fd) = file.fd() else { return Ok(Sent::All) };
        let mut offset = *pos;
        let count = (*len).min(SENDFILE_MAX);
        match rustix::fs::sendfile(socket, fd, Some(&mut offset), count as usize) {
            Ok(0) => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "segment was truncated while a Fetch response was being sent",
            )),
            Ok(sent) => {
                let sent_u32 = u32::try_from(sent).unwrap_or(*len);
                *pos = offset;
                *len -= sent_u32.min(*len);
                self.queued -= sent;
                self.in_files -= sent;
                if *len == 0 {
                    self.pieces.pop_front();
                }
                Ok(Sent::All)
            }
            Err(rustix::io::Errno::INTR) => Ok(Sent::All),
            Err(rustix::io::Errno::AGAIN) => Ok(Sent::Full),
            Err(errno) => Err(errno.into()),
        }
    }

    /// All bytes in one piece, files read: for tests.
    #[cfg(test)]
    pub(crate) fn into_bytes(mut self) -> Vec<u8> {
        self.drain().expect("file")
    }

    /// Empties the queue into memory, for simulated sockets.
    #[cfg(test)]
    pub(crate) fn drain(&mut self) -> io::Result<Vec<u8>> {
        self.seal_tail();
        let mut all = Vec::new();
        for piece in std::mem::take(self).pieces {
            match piece {
                Piece::Bytes(bytes) | Piece::Cached(bytes) => all.extend_from_slice(&bytes),
                Piece::File { file, pos, len } => {
                    all.extend_from_slice(&read_slice(&file, pos, len)?);
                }
            }
        }
        Ok(all)
    }
}

/// Whether a slice has no file behind it, as remote records and deferred appends do.
pub(crate) fn is_memory_only(file: &FileRef, pos: u64, len: u32) -> bool {
    file.fd().is_none() && parts(&**file, pos..pos + u64::from(len)).all(|(_, it)| it.is_some())
}

fn read_slice(file: &FileRef, pos: u64, len: u32) -> io::Result<Bytes> {
    let mut bytes = vec![0; len as usize];
    read_exact(file, &mut bytes, pos)?;
    Ok(bytes.into())
}

fn read_exact(file: &FileRef, out: &mut [u8], pos: u64) -> io::Result<()> {
    if file.read_at(out, pos)? < out.len() {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "segment was truncated while a Fetch response was being sent",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;
    use storage::disk::{FileSystem, OpenMode, plain::PlainFs};

    fn file(bytes: usize) -> (tempfile::TempDir, FileRef) {
        let dir = tempfile::tempdir().expect("directory");
        let file = PlainFs.open(&dir.path().join("file"), OpenMode::Create).expect("file");
        file.write_all_at(&[vec![7; bytes].into()], 0).expect("written");
        (dir, file)
    }

    #[test]
    fn full_means_that_the_socket_refused_something() {
        let (_dir, file) = file(4 << 20);
        let (socket, _peer) = UnixStream::pair().expect("pair");
        socket.set_nonblocking(true).expect("nonblocking");
        let mut queue = OutQueue::default();
        queue.buffer().extend_from_slice(b"header");
        queue.push_file(Arc::clone(&file), 0, 4 << 20);
        assert_eq!(queue.send(socket.as_fd()).expect("sends"), Sent::Full);
        let refused = rustix::io::write(&socket, b"x").expect_err("full");
        assert_eq!(refused, rustix::io::Errno::AGAIN);
    }

    #[test]
    fn bytes_and_slices_arrive_in_order() {
        use std::io::Read;
        let (_dir, file) = file(100_000);
        let (socket, mut peer) = UnixStream::pair().expect("pair");
        socket.set_nonblocking(true).expect("nonblocking");
        let mut queue = OutQueue::default();
        for _ in 0..5 {
            queue.buffer().extend_from_slice(b"abc");
            queue.push_bytes(vec![1; 2000].into());
            queue.push_file(Arc::clone(&file), 10, 30_000);
            queue.push_file(Arc::clone(&file), 0, 100);
        }
        let expected = 5 * (3 + 2000 + 30_000 + 100);
        assert_eq!(queue.len(), expected);
        let reader = std::thread::spawn(move || {
            let mut all = vec![0; expected];
            peer.read_exact(&mut all).map(|()| all)
        });
        while queue.send(socket.as_fd()).expect("sends") == Sent::Full {
            std::thread::yield_now();
        }
        let all = reader.join().expect("reader").expect("all");
        let one = [&b"abc"[..], &[1; 2000], &[7; 30_100]].concat();
        assert_eq!(all, one.repeat(5));
        assert!(queue.is_empty());
        assert_eq!(queue.len(), 0);
    }

    #[test]
    fn a_small_answer_is_one_segment_and_leaves_no_cork() {
        use std::io::Read;
        let (_dir, file) = file(60_000);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("listens");
        let mut peer =
            std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
        let (socket, _) = listener.accept().expect("accepted");
        let mut queue = OutQueue::default();
        queue.push_file(file, 0, 60_000);
        queue.buffer().extend_from_slice(b"end");
        assert_eq!(queue.send(socket.as_fd()).expect("sends"), Sent::All);
        assert!(!rustix::net::sockopt::tcp_cork(&socket).expect("asked"));
        let mut all = vec![0; 60_003];
        peer.read_exact(&mut all).expect("all of it");
        assert_eq!(&all[60_000..], b"end");
    }

    #[test]
    fn a_slice_past_the_end_of_its_file_is_an_error() {
        let (_dir, file) = file(10_000);
        let (socket, _peer) = UnixStream::pair().expect("pair");
        let mut queue = OutQueue::default();
        queue.push_file(file, 9_000, 5_000);
        assert!(queue.send(socket.as_fd()).is_err());
    }
}
