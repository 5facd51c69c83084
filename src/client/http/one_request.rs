//! Sends a single HTTP request to one node, without a cluster client.

use std::io;
use std::time::Duration;

use async_std::future::timeout;
use futures::AsyncReadExt;
use hyper::Request;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST};

use crate::client::http::exchange;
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
    let head = if body.is_some() { Request::post(path) } else { Request::get(path) };
    let head = head.header(HOST, addr).header(CONNECTION, "close");
    let head = head.header(CONTENT_TYPE, "application/json");
    let asked = async {
        let open = |at| stream::open(at, tls.map(|tls| (tls, host)));
        let stream = reach(names, addr, patience, open).await?;
        let (status, body) = exchange::send(stream, head, body.unwrap_or_default().into()).await?;
        let mut bytes = Vec::new();
        body.take(RESPONSE_BYTES_MAX).read_to_end(&mut bytes).await?;
        io::Result::Ok((status, String::from_utf8_lossy(&bytes).into_owned()))
    };
    let answer = tasks::block_on(timeout(patience, asked)).map_err(|_late| {
        match names.is_unanswered(addr) {
            true => "no response from a name server in time",
            false => "no response in time",
        }
    })?;
    answer.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    fn ask_server_that_sends(response: &'static str) -> Result<(u16, String), String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let server = std::thread::Builder::new().name("server".into()).spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            assert!(BufReader::new(&socket).lines().any(|line| line.unwrap().is_empty()));
            socket.write_all(response.as_bytes()).unwrap();
        });
        let result = ask(&addr, "/readyz", None, None, Duration::from_secs(30));
        server.unwrap().join().unwrap();
        result
    }

    #[test]
    fn body_is_read_in_any_framing() {
        for response in [
            "HTTP/1.1 503 Service Unavailable\r\nA: b\r\n\r\nlater",
            "HTTP/1.1 503 No\r\nContent-Length: 5\r\n\r\nlater",
            "HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nla\r\n3\r\nter\r\n0\r\n\r\n",
        ] {
            assert_eq!(ask_server_that_sends(response), Ok((503, "later".into())));
        }
    }

    #[test]
    fn incomplete_or_non_http_response_is_rejected() {
        for (response, why) in [
            ("SSH-2.0-OpenSSH_9.2 200 OK\r\n", "not valid HTTP"),
            ("", "closed"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nrea", "end of file"),
        ] {
            let error = ask_server_that_sends(response).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
