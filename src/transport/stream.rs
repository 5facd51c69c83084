//! A byte stream, plaintext or TLS.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use async_std::net::TcpStream;
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::transport::plaintext::is_hung_up;
use crate::transport::tls::{Acceptor, Connector, Session};

/// A connection. Clones share the socket, so one clone can read while another writes.
#[derive(Clone, Debug)]
pub struct Stream {
    socket: TcpStream,
    tls: Option<Arc<Session>>,
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Self {
        Self { socket, tls: None }
    }
}

/// Connects to a node. Uses TLS if `tls` is given. The connector may allow a fallback to plaintext.
pub async fn open(at: SocketAddr, tls: Option<(&Connector, &str)>) -> io::Result<Stream> {
    let connect = async || {
        let socket = TcpStream::connect(at).await?;
        socket.set_nodelay(true)?;
        io::Result::Ok(socket)
    };
    let Some((tls, host)) = tls else { return connect().await.map(Stream::from) };
    match Stream::encrypt(tls, host, connect().await?).await {
        Err(error) if tls.takes_plain(at, &error) => connect().await.map(Stream::from),
        Err(error) if is_hung_up(&error) => Err(io::Error::new(
            error.kind(),
            "it does not use TLS: to connect without TLS, set RAFTQ_CA to an empty value",
        )),
        connected => connected,
    }
}

impl Stream {
    /// Performs the client handshake with a node. `host` is a name or an IP address.
    pub async fn encrypt(tls: &Connector, host: &str, socket: TcpStream) -> io::Result<Self> {
        let session = tls.connect(host, socket.clone()).await?;
        Ok(Self { socket, tls: Some(Arc::new(session)) })
    }

    /// Performs the server handshake.
    pub async fn accept(tls: &Acceptor, socket: TcpStream) -> io::Result<Self> {
        let session = tls.accept(socket.clone()).await?;
        Ok(Self { socket, tls: Some(Arc::new(session)) })
    }

    /// Returns the underlying socket, for its addresses and options. Writing to it bypasses TLS.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Returns the socket if the connection is plaintext.
    #[must_use]
    pub fn plain(&self) -> Option<&TcpStream> {
        Some(&self.socket).filter(|_| self.tls.is_none())
    }

    /// Returns the names in the peer's verified certificate, or `None` if the connection is
    /// plaintext.
    #[must_use]
    pub fn proven(&self) -> Option<&[String]> {
        self.tls.as_ref().map(|tls| tls.verified_names())
    }

    /// Returns the TLS session, or `None` if the connection is plain text.
    #[cfg(feature = "server")]
    pub(crate) fn tls_session(&self) -> Option<&Arc<Session>> {
        self.tls.as_ref()
    }

    /// Peeks at the first byte. Returns `None` at the end of the stream.
    pub async fn first_byte(&self) -> io::Result<Option<u8>> {
        let mut first = [0];
        let count = match &self.tls {
            None => self.socket.peek(&mut first).await?,
            Some(tls) => {
                let count = (&mut &*self).read(&mut first).await?;
                tls.set_peeked_byte(first.first().copied().filter(|_| count > 0));
                count
            }
        };
        Ok(first.first().copied().filter(|_| count > 0))
    }

    /// Closes the write side. The socket is shut down even if the TLS close fails.
    pub async fn end_writing(&self) -> io::Result<()> {
        let notified = match self.tls {
            Some(_) => (&mut &*self).close().await,
            None => Ok(()),
        };
        self.socket.shutdown(Shutdown::Write).and(notified)
    }
}

impl AsyncRead for &Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match &self.tls {
            None => Pin::new(&mut &self.socket).poll_read(cx, into),
            Some(tls) => tls.poll_read(cx, into),
        }
    }
}

impl AsyncWrite for &Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &self.tls {
            None => Pin::new(&mut &self.socket).poll_write(cx, bytes),
            Some(tls) => tls.poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.tls {
            None => Pin::new(&mut &self.socket).poll_flush(cx),
            Some(tls) => tls.poll_flush(cx),
        }
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(tls) = &self.tls {
            ready!(tls.poll_close(cx))?;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut &*self).poll_read(cx, into)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut &*self).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut &*self).poll_flush(cx)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut &*self).poll_close(cx)
    }
}
