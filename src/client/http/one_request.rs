//! Sends a single HTTP request to one node, without a cluster client.

use std::io;
use std::time::Duration;

use async_std::future::timeout;
use futures::{AsyncReadExt, AsyncWriteExt};

use crate::client::connection::local_auth_proof;
use crate::tasks;
use crate::transport::connect::reach;
use crate::transport::dns::Names;
use crate::transport::stream;
use crate::transport::tls::Connector;

/// Maximum response size. The rest is ignored.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// Sends `GET`, or `POST` if there is a JSON body. Returns the response's status and body.
pub fn ask(
    addr: &str,
    path: &str,
    body: Option<&str>,
    tls: Option<&Connector>,
    patience: Duration,
) -> Result<(u16, String), String> {
    request_with_dns_cache(&Names::default(), addr, path, body, tls, patience)
}

/// Looks up all names together. A silent name server takes longer than a node may take to respond.
#[cfg(feature = "server")]
pub(crate) fn resolve_host_names(names: &Names, addrs: &[String], patience: Duration) {
    let named = addrs.iter().filter(|addr| addr.parse::<std::net::SocketAddr>().is_err());
    // A request reports the failure of its lookup.
    tasks::block_on(futures::future::join_all(named.map(|addr| names.find(addr, patience))));
}

/// Like [`ask`], with the results of earlier lookups.
pub(crate) fn request_with_dns_cache(
    names: &Names,
    addr: &str,
    path: &str,
    body: Option<&str>,
    tls: Option<&Connector>,
    patience: Duration,
) -> Result<(u16, String), String> {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    let (verb, body) = body.map_or(("GET", ""), |body| ("POST", body));
    let request = format!(
        "{verb} {path} HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let asked = async {
        let open = |at| stream::open(at, tls.map(|tls| (tls, host)));
        let mut stream = reach(names, addr, patience, open).await?;
        let _proof = local_auth_proof(stream.socket());
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let mut answer = Vec::new();
        (&mut stream).take(RESPONSE_BYTES_MAX).read_to_end(&mut answer).await?;
        io::Result::Ok(answer)
    };
    let answer = tasks::block_on(timeout(patience, asked)).map_err(|_late| {
        match names.is_unanswered(addr) {
            true => "no response from a name server in time",
            false => "no response in time",
        }
    })?;
    parse_response(&String::from_utf8_lossy(&answer.map_err(|error| error.to_string())?))
}

fn parse_response(answer: &str) -> Result<(u16, String), String> {
    if answer.is_empty() {
        return Err("it closed the connection".into());
    }
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((answer, ""));
    let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
    let other = || head.lines().next().unwrap_or_default().chars().take(80).collect::<String>();
    status.map(|status| (status, body.to_owned())).ok_or_else(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_http_response_is_rejected() {
        assert_eq!(
            parse_response("HTTP/1.1 200 OK\r\nA: b\r\n\r\nready\n"),
            Ok((200, "ready\n".into()))
        );
        assert_eq!(
            parse_response("HTTP/1.1 503 Service Unavailable\r\n\r\n"),
            Ok((503, String::new()))
        );
        assert_eq!(
            parse_response("SSH-2.0-OpenSSH_9.2 200 OK"),
            Err("SSH-2.0-OpenSSH_9.2 200 OK".into())
        );
        assert!(parse_response("").unwrap_err().contains("closed"));
    }
}
