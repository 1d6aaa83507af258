//! A connected socket, with or without TLS.

use std::fmt;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

use rustls::ClientConnection;

/// Bytes that one system call moves at most. Alone, rustls would read 4 KiB at a time.
const BUFFER_BYTES: usize = 128 << 10;

/// A byte stream to a broker. Call [`Write::flush`] after writing: TLS may hold bytes back.
pub struct Stream(Kind);

enum Kind {
    Plain(TcpStream),
    Tls(Box<Tls>),
}

struct Tls {
    connection: ClientConnection,
    socket: BufReader<TcpStream>,
}

impl Stream {
    pub(crate) fn plain(socket: TcpStream) -> Self {
        Self(Kind::Plain(socket))
    }

    /// Performs the TLS handshake on a blocking socket.
    pub(crate) fn tls(socket: TcpStream, mut connection: ClientConnection) -> io::Result<Self> {
        connection.set_buffer_limit(Some(BUFFER_BYTES));
        let mut tls = Tls { connection, socket: BufReader::with_capacity(BUFFER_BYTES, socket) };
        while tls.connection.is_handshaking() {
            tls.send()?;
            if tls.receive()? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        tls.send().map_err(|error| tls.alert_or(error))?;
        Ok(Self(Kind::Tls(Box::new(tls))))
    }

    /// The socket, for its options and for polling.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        match &self.0 {
            Kind::Plain(socket) => socket,
            Kind::Tls(tls) => tls.socket.get_ref(),
        }
    }

    /// Whether the stream is encrypted.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        matches!(self.0, Kind::Tls(_))
    }

    /// Whether input has left the socket but has not been read. Polling would miss it.
    #[must_use]
    pub fn has_buffered_input(&self) -> bool {
        match &self.0 {
            Kind::Plain(_) => false,
            Kind::Tls(tls) => !tls.connection.wants_read() || !tls.socket.buffer().is_empty(),
        }
    }

    /// Reads and drops up to `scratch.len()` bytes. Under TLS, this saves the copy to `scratch`.
    pub fn skip(&mut self, scratch: &mut [u8]) -> io::Result<usize> {
        let Kind::Tls(tls) = &mut self.0 else { return self.read(scratch) };
        tls.fill()?;
        let mut reader = tls.connection.reader();
        let count = reader.fill_buf()?.len().min(scratch.len());
        reader.consume(count);
        Ok(count)
    }
}

impl Tls {
    /// Writes all pending TLS records to the socket.
    fn send(&mut self) -> io::Result<()> {
        while self.connection.wants_write() {
            match self.connection.write_tls(self.socket.get_mut()) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Reads and decrypts some input. Returns 0 at the end of the stream.
    fn receive(&mut self) -> io::Result<usize> {
        let count = loop {
            match self.connection.read_tls(&mut self.socket) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => break result?,
            }
        };
        if let Err(error) = self.connection.process_new_packets() {
            // The alert lets the broker log the cause.
            let _ = self.send();
            return Err(io::Error::new(ErrorKind::InvalidData, error));
        }
        Ok(count)
    }

    /// Receives until there is plaintext or the stream has ended.
    fn fill(&mut self) -> io::Result<()> {
        while self.connection.wants_read() && self.receive()? > 0 {}
        Ok(())
    }

    /// The peer's alert, if there is one, says more than a failed write.
    fn alert_or(&mut self, error: io::Error) -> io::Error {
        let is_closed = matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
        let alert = is_closed.then(|| self.fill().err()).flatten();
        alert.filter(|alert| alert.kind() == ErrorKind::InvalidData).unwrap_or(error)
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.0 {
            Kind::Plain(socket) => socket.read(buffer),
            Kind::Tls(tls) => {
                tls.fill()?;
                match tls.connection.reader().read(buffer) {
                    // Kafka's frames have sizes, so truncation is detected without close_notify.
                    Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(0),
                    result => result,
                }
            }
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let tls = match &mut self.0 {
            Kind::Plain(socket) => return socket.write(bytes),
            Kind::Tls(tls) => tls,
        };
        // Sends the previous write first, so that an error never follows accepted bytes.
        tls.send().map_err(|error| tls.alert_or(error))?;
        let count = tls.connection.writer().write(bytes)?;
        let _ = tls.send();
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.0 {
            Kind::Plain(_) => Ok(()),
            Kind::Tls(tls) => tls.send().map_err(|error| tls.alert_or(error)),
        }
    }
}

impl Drop for Tls {
    fn drop(&mut self) {
        if self.socket.get_ref().set_nonblocking(true).is_ok() {
            self.connection.send_close_notify();
            let _ = self.send();
        }
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("Stream");
        fields.field("socket", self.socket()).field("is_tls", &self.is_tls()).finish()
    }
}
