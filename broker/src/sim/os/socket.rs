//! The part of tokio's TCP interface that the broker uses, over either network.

use std::future::poll_fn;
use std::io;
use std::net::{Shutdown, SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

use super::Backend::{self, Real, Simulated};
use super::interpose::is_simulated;
use super::network::{Listener, Stream};
use crate::runtime::bind::SocketOptions;
use crate::runtime::host::system;
use crate::runtime::out_queue::{OutQueue, Sent};

/// A listener that no runtime watches yet.
#[derive(Debug)]
pub(crate) struct BoundListener(Backend<system::BoundListener, Listener>);

pub(crate) fn bind(host: &str, port: u16, options: SocketOptions) -> io::Result<BoundListener> {
    if is_simulated() {
        return Ok(BoundListener(Simulated(Listener::bind(port))));
    }
    system::bind(host, port, options).map(BoundListener::from)
}

impl From<system::BoundListener> for BoundListener {
    fn from(listener: system::BoundListener) -> Self {
        Self(Real(listener))
    }
}

impl BoundListener {
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Real(listener) => listener.local_addr(),
            Simulated(listener) => Ok(listener.0),
        }
    }

    pub(crate) fn set_nonblocking(&self, on: bool) -> io::Result<()> {
        self.0.real().map_or(Ok(()), |listener| listener.set_nonblocking(on))
    }
}

pub(crate) struct TcpListener(Backend<system::TcpListener, Listener>);

impl TcpListener {
    pub(crate) fn from_std(listener: BoundListener) -> io::Result<Self> {
        listener.0.map_real(system::TcpListener::from_std).map(Self)
    }

    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.0 {
            Real(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((TcpStream(Real(stream)), peer))
            }
            Simulated(listener) => {
                let (stream, peer) =
                    poll_fn(|context| listener.poll_accept(context.waker())).await?;
                Ok((TcpStream(Simulated(stream)), peer))
            }
        }
    }
}

/// A connection.
#[derive(Debug)]
pub(crate) struct TcpStream(Backend<system::TcpStream, Stream>);

/// A connection on its way to another runtime.
pub(crate) struct DetachedStream(Backend<std::net::TcpStream, Stream>);

impl TcpStream {
    pub(crate) async fn connect(to: impl ToSocketAddrs) -> io::Result<Self> {
        let addresses: Vec<_> = to.to_socket_addrs()?.collect();
        Ok(Self(match is_simulated() {
            true => Simulated(Stream::connect(addresses[0]).await?),
            false => Real(system::TcpStream::connect(&*addresses).await?),
        }))
    }

    pub(crate) fn into_std(self) -> io::Result<DetachedStream> {
        self.0.map_real(system::TcpStream::into_std).map(DetachedStream)
    }

    pub(crate) fn from_std(stream: DetachedStream) -> io::Result<Self> {
        stream.0.map_real(system::TcpStream::from_std).map(Self)
    }

    pub(crate) fn into_split(self) -> (OwnedReadHalf, OwnedWriteHalf) {
        let stream = Arc::new(self);
        (OwnedReadHalf(Arc::clone(&stream)), OwnedWriteHalf(stream))
    }

    pub(crate) fn set_nodelay(&self, on: bool) -> io::Result<()> {
        self.0.real().map_or(Ok(()), |stream| stream.set_nodelay(on))
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Real(stream) => stream.local_addr(),
            Simulated(stream) => Ok(stream.local_addr()),
        }
    }

    pub(crate) async fn peek(&self, out: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Real(stream) => stream.peek(out).await,
            Simulated(stream) => {
                let mut out = ReadBuf::new(out);
                poll_fn(|context| stream.poll_read(context.waker(), &mut out, false)).await;
                Ok(out.filled().len())
            }
        }
    }

    pub(crate) async fn writable(&self) -> io::Result<()> {
        match &self.0 {
            Real(stream) => stream.writable().await,
            Simulated(_) => Ok(()),
        }
    }

    pub(crate) fn try_io(
        &self,
        interest: Interest,
        call: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        match &self.0 {
            Real(stream) => stream.try_io(interest, call),
            Simulated(_) => call(),
        }
    }

    fn close_write(&self) {
        match &self.0 {
            Real(stream) => drop(SockRef::from(stream).shutdown(Shutdown::Write)),
            Simulated(stream) => stream.close_write(),
        }
    }
}

pub(crate) fn set_keepalive(stream: &TcpStream) -> io::Result<()> {
    stream.0.real().map_or(Ok(()), system::set_keepalive)
}

pub(crate) fn send(stream: &TcpStream, queue: &mut OutQueue) -> io::Result<Sent> {
    match &stream.0 {
        Real(stream) => system::send(stream, queue),
        Simulated(stream) => stream.write(queue.drain()?.into()).map(|()| Sent::All),
    }
}

pub(crate) fn send_slices(stream: &TcpStream, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
    match &stream.0 {
        Real(stream) => system::send_slices(stream, slices),
        Simulated(stream) => {
            let bytes: Bytes = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
            let size = bytes.len();
            stream.write(bytes).map(|()| size)
        }
    }
}

pub(crate) fn shut_down(stream: &TcpStream) {
    match &stream.0 {
        Real(stream) => system::shut_down(stream),
        Simulated(stream) => stream.close(),
    }
}

#[derive(Debug)]
pub(crate) struct OwnedReadHalf(Arc<TcpStream>);

impl OwnedReadHalf {
    pub(crate) async fn readable(&self) -> io::Result<()> {
        self.0.peek(&mut [0]).await.map(drop)
    }
}

impl AsRef<TcpStream> for OwnedReadHalf {
    fn as_ref(&self) -> &TcpStream {
        &self.0
    }
}

impl AsyncRead for OwnedReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &self.0.0 {
            Real(stream) => loop {
                ready!(stream.poll_read_ready(context))?;
                match stream.try_read_buf(out) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    result => return Poll::Ready(result.map(drop)),
                }
            },
            Simulated(stream) => stream.poll_read(context.waker(), out, true).map(Ok),
        }
    }
}

#[derive(Debug)]
pub(crate) struct OwnedWriteHalf(Arc<TcpStream>);

impl AsRef<TcpStream> for OwnedWriteHalf {
    fn as_ref(&self) -> &TcpStream {
        &self.0
    }
}

impl AsyncWrite for OwnedWriteHalf {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &self.0.0 {
            Real(stream) => loop {
                ready!(stream.poll_write_ready(context))?;
                match stream.try_write(bytes) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    result => return Poll::Ready(result),
                }
            },
            Simulated(stream) => {
                Poll::Ready(stream.write(Bytes::copy_from_slice(bytes)).map(|()| bytes.len()))
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.close_write();
        Poll::Ready(Ok(()))
    }
}

impl Drop for OwnedWriteHalf {
    fn drop(&mut self) {
        self.0.close_write();
    }
}
