//! Streams a large HTTP response from one node.

use std::io::{self, Read};
use std::time::Duration;

use async_std::future::timeout;
use futures::{AsyncRead, AsyncReadExt};
use hyper::header::AUTHORIZATION;
use hyper::{Request, Version};

use crate::client::http::exchange;
use crate::jobs::access::Secret;
use crate::tasks::block_on;
use crate::transport::connect::reach;
use crate::transport::dns::Names;
use crate::transport::plaintext::is_here;
use crate::transport::stream;
use crate::transport::tls::Connector;

/// A stream with a timeout on each read.
struct TimeoutReader<R> {
    stream: R,
    timeout: Duration,
}

impl<R: AsyncRead + Unpin> Read for TimeoutReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        within(self.timeout, self.stream.read(buffer))
    }
}

fn within<T>(time: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    block_on(timeout(time, work)).unwrap_or_else(|_late| Err(io::ErrorKind::TimedOut.into()))
}

/// Sends `GET` and returns the status and body. With HTTP/1.0 the body is not chunked and ends when
/// the connection closes, so the caller must detect truncation from the content.
pub(crate) fn get(
    addr: &str,
    path: &str,
    token: Option<&Secret>,
    tls: Option<&Connector>,
    patience: Duration,
) -> io::Result<(u16, impl Read + use<>)> {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    let open = |at| stream::open(at, tls.map(|tls| (tls, host)));
    let stream = within(patience, reach(&Names::default(), addr, patience, open))?;
    // Omit the `Host` header, so that the node accepts the request under any host name.
    let mut head = Request::get(path).version(Version::HTTP_10);
    // Never send a token to another host in plaintext.
    let is_private = stream.plain().is_none() || is_here(stream.socket().peer_addr()?);
    if let Some(token) = token.filter(|_| is_private) {
        head = head.header(AUTHORIZATION, format!("Bearer {}", token.expose()));
    }
    let (status, body) = within(patience, exchange::send(stream, head, String::new()))?;
    Ok((status, TimeoutReader { stream: body, timeout: patience }))
}
