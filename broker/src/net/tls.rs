//! TLS on a non-blocking socket. The two halves of a connection share one rustls session.
//!
//! Ciphertext and plaintext pass through a buffer of the thread, so an idle connection holds only
//! the session and at most one partial record.

use std::io::{self, BufRead, IoSlice, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::BytesMut;
use rustls::pki_types::CertificateDer;

use super::scratch::with_scratch;
use crate::runtime::host::{self, TcpStream};
use crate::runtime::out_queue::{OutQueue, Sent};

/// A TLS session. After the handshake, only one thread takes the lock.
#[derive(Clone, Debug)]
pub(crate) struct Tls(Arc<Mutex<rustls::Connection>>);

impl Tls {
    pub(crate) fn new(session: impl Into<rustls::Connection>) -> Self {
        let mut session = session.into();
        // The callers encrypt one step at a time, and only when the previous one has been sent.
        session.set_buffer_limit(None);
        Self(Arc::new(Mutex::new(session)))
    }

    fn lock(&self) -> MutexGuard<'_, rustls::Connection> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.lock().is_handshaking()
    }

    pub(super) fn with_peer_certificates<R>(
        &self,
        read: impl FnOnce(Option<&[CertificateDer<'static>]>) -> R,
    ) -> R {
        read(self.lock().peer_certificates())
    }

    /// Appends the plaintext of all complete records. Returns true after the peer's close_notify.
    pub(super) fn decrypt(
        &self,
        ciphertext: &[u8],
        plaintext: &mut BytesMut,
        socket: &TcpStream,
    ) -> io::Result<bool> {
        self.process(ciphertext, plaintext).inspect_err(|_| self.send_alert(socket))
    }

    /// Tells the peer why [`Self::process`] failed.
    pub(super) fn send_alert(&self, socket: &TcpStream) {
        let _ = self.flush(socket);
    }

    /// [`Self::decrypt`] without the alert, for a thread that does not have the socket.
    pub(super) fn process(
        &self,
        mut ciphertext: &[u8],
        plaintext: &mut BytesMut,
    ) -> io::Result<bool> {
        let mut session = self.lock();
        while !ciphertext.is_empty() {
            session.read_tls(&mut ciphertext)?;
            let state = session.process_new_packets();
            let state = state.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            let (mut reader, mut left) = (session.reader(), state.plaintext_bytes_to_read());
            while left > 0 {
                let chunk = reader.fill_buf()?;
                let size = chunk.len();
                plaintext.extend_from_slice(chunk);
                reader.consume(size);
                left = left.saturating_sub(size.max(1));
            }
            if state.peer_has_closed() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Encrypts at most [`super::scratch::STEP_BYTES`] for the next [`Self::flush`].
    pub(super) fn encrypt(&self, plaintext: &[u8]) -> io::Result<()> {
        self.lock().writer().write_all(plaintext)
    }

    pub(super) fn flush(&self, socket: &TcpStream) -> io::Result<Sent> {
        flush(&mut self.lock(), socket)
    }

    /// Reads, encrypts and sends the queue step by step, until the socket is full.
    pub(super) fn send(&self, socket: &TcpStream, queue: &mut OutQueue) -> io::Result<Sent> {
        while self.flush(socket)? == Sent::All {
            if queue.is_empty() {
                return Ok(Sent::All);
            }
            with_scratch(|scratch| {
                let size = queue.take_into(scratch)?;
                self.encrypt(&scratch[..size])
            })?;
        }
        Ok(Sent::Full)
    }

    /// Sends close_notify if the socket has room for it and no handshake step is running.
    pub(super) fn close(&self, socket: &TcpStream) {
        let Ok(mut session) = self.0.try_lock() else { return };
        session.send_close_notify();
        let _ = flush(&mut session, socket);
    }
}

fn flush(session: &mut rustls::Connection, socket: &TcpStream) -> io::Result<Sent> {
    while session.wants_write() {
        match session.write_tls(&mut Socket(socket)) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Sent::Full),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Sent::All)
}

struct Socket<'a>(&'a TcpStream);

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        host::send_slices(self.0, slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
