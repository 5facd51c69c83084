//! Sends one HTTP request over a connection, with hyper.

use std::error::Error as _;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::{AsyncRead, AsyncWrite, FutureExt, StreamExt, TryStreamExt, future};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper::http::request::Builder;
use hyper::rt::{Read, ReadBufCursor, Write};

use crate::client::connection::local_auth_proof;
use crate::client::connection::tls_failure::describe_io_or_tls_error;
use crate::transport::stream::Stream;

/// Maximum bytes per read.
const READ_BYTES: usize = 64 << 10;

/// Returns the response's status and body. Reading the body drives the connection.
pub(super) async fn send(
    stream: Stream,
    head: Builder,
    body: String,
) -> io::Result<(u16, impl AsyncRead + Unpin)> {
    let request = head.body(Full::<Bytes>::from(body)).map_err(io::Error::other)?;
    let _proof = local_auth_proof(stream.socket());
    let is_encrypted = stream.plain().is_none();
    let explain = move |error: hyper::Error| explain_error(&error, is_encrypted);
    let socket = Socket { stream, chunk: vec![0; READ_BYTES] };
    let (mut sender, connection) = http1::handshake(socket).await.map_err(explain)?;
    // hyper reports a failed connection through the response or its body.
    let mut connection = connection.map(drop).fuse();
    let mut drive = move |cx: &mut Context<'_>| _ = connection.poll_unpin(cx);
    let mut response = pin!(sender.send_request(request));
    let response = future::poll_fn(|cx| {
        drive(cx);
        response.poll_unpin(cx)
    });
    let response = response.await.map_err(explain)?;
    let (status, mut parts) = (response.status(), response.into_body().into_data_stream());
    let parts = futures::stream::poll_fn(move |cx| {
        drive(cx);
        parts.poll_next_unpin(cx)
    });
    Ok((status.as_u16(), parts.map_err(explain).into_async_read()))
}

fn explain_error(error: &hyper::Error, is_encrypted: bool) -> io::Error {
    match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
        Some(cause) => io::Error::other(describe_io_or_tls_error(cause, is_encrypted)),
        None if error.is_incomplete_message() || error.is_canceled() => {
            io::Error::other("it closed the connection")
        }
        None => io::Error::other(format!("the response is not valid HTTP: {error}")),
    }
}

/// Adapts a stream to hyper's traits.
struct Socket {
    stream: Stream,
    chunk: Vec<u8>,
}

impl Read for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, chunk } = self.get_mut();
        let chunk = chunk.get_mut(..into.remaining().min(READ_BYTES)).unwrap_or_default();
        let count = ready!(Pin::new(stream).poll_read(cx, chunk))?;
        into.put_slice(chunk.get(..count).unwrap_or_default());
        Poll::Ready(Ok(()))
    }
}

impl Write for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}
