//! Streams a large HTTP response from one node.

use std::io::{self, BufRead, BufReader, Read};
use std::time::Duration;

use async_std::io::timeout;
use futures::{AsyncReadExt, AsyncWriteExt};

use crate::client::connection::local_auth_proof;
use crate::jobs::access::Secret;
use crate::tasks::block_on;
use crate::transport::connect::reach;
use crate::transport::dns::Names;
use crate::transport::plaintext::is_here;
use crate::transport::stream::{self, Stream};
use crate::transport::tls::Connector;

/// Maximum size of the response head.
const HEAD_BYTES_MAX: u64 = 16 << 10;

/// A stream with a timeout on each read.
struct TimeoutReader {
    stream: Stream,
    timeout: Duration,
}

impl Read for TimeoutReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = async_std::future::timeout(self.timeout, self.stream.read(buffer));
        block_on(read).unwrap_or_else(|_late| Err(io::ErrorKind::TimedOut.into()))
    }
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
    let (stream, _proof) = block_on(timeout(patience, async {
        let open = |at| stream::open(at, tls.map(|tls| (tls, host)));
        let mut stream = reach(&Names::default(), addr, patience, open).await?;
        let proof = local_auth_proof(stream.socket());
        // Never send a token to another host in plaintext.
        let is_private = stream.plain().is_none() || is_here(stream.socket().peer_addr()?);
        let token = token
            .filter(|_| is_private)
            .map(|it| format!("Authorization: Bearer {}\r\n", it.expose()));
        // Omit the `Host` header, so that the node accepts the request regardless of the host name
        // used.
        let request = format!("GET {path} HTTP/1.0\r\n{}\r\n", token.unwrap_or_default());
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await.map(|()| (stream, proof))
    }))?;
    let mut answer = BufReader::new(TimeoutReader { stream, timeout: patience });
    let mut lines = answer.by_ref().take(HEAD_BYTES_MAX).lines();
    let first = lines.next().transpose()?.unwrap_or_default();
    let status = first.strip_prefix("HTTP/1.").and_then(|it| it.split(' ').nth(1)?.parse().ok());
    let not_http = || io::Error::other("the response is not valid HTTP");
    let status = status.ok_or_else(not_http)?;
    while !lines.next().ok_or_else(not_http)??.is_empty() {}
    Ok((status, answer))
}
