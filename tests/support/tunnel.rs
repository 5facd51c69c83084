//! A TLS tunnel to a node, so that tests written for plain connections also run over TLS.

use std::net::{Shutdown, SocketAddr, TcpListener};

use async_std::net::TcpStream;
use async_std::task;
use futures::future::join;
use futures::io::copy;
use raftq::transport::stream::Stream;
use raftq::transport::tls::Connector;
use socket2::SockRef;

/// The approximate number of bytes buffered on each side of the tunnel.
const BUFFER_BYTES: usize = 64 << 10;

/// The same accept backlog as a node's. Beyond it the kernel drops a SYN, which delays the caller
/// by seconds.
const BACKLOG: i32 = 4096;

/// Opens a tunnel that lasts until the process exits, and returns its local address.
pub fn to(node: SocketAddr, connector: Connector) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    SockRef::from(&listener).listen(BACKLOG).expect("a longer backlog");
    let begins = listener.local_addr().expect("an address");
    let listener = async_std::net::TcpListener::from(listener);
    task::spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            task::spawn(forward_connection(caller, node, connector.clone()));
        }
    });
    begins
}

async fn forward_connection(caller: TcpStream, node: SocketAddr, connector: Connector) {
    let socket = TcpStream::connect(node).await;
    let opened = match socket {
        Ok(socket) => {
            // Large buffers would hide from the node that the caller is not reading.
            SockRef::from(&socket).set_recv_buffer_size(BUFFER_BYTES).expect("a small buffer");
            SockRef::from(&caller).set_send_buffer_size(BUFFER_BYTES).expect("a small buffer");
            // Otherwise a request may wait 40 ms for the acknowledgement of the handshake.
            let _closed = socket.set_nodelay(true).and(caller.set_nodelay(true)).is_err();
            Stream::encrypt(&connector, "127.0.0.1", socket).await
        }
        Err(error) => Err(error),
    };
    // If the handshake fails, close the caller's connection.
    let Ok(stream) = opened else { return };
    let there = async {
        if copy(&caller, &mut &stream).await.is_err() {
            // The other direction may be blocked on a caller that does not read.
            let _gone = caller.shutdown(Shutdown::Both).is_err();
        }
        let _gone = stream.end_writing().await.is_err();
    };
    let back = async {
        let _broken = copy(&stream, &mut &caller).await.is_err();
        let _gone = caller.shutdown(Shutdown::Both).is_err();
    };
    join(there, back).await;
}

/// Starts a plain TCP relay that lasts until the process exits, and returns its address.
pub fn relay(to: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (addr, to) = (listener.local_addr().unwrap().to_string(), to.to_owned());
    std::thread::spawn(move || {
        for near in listener.incoming().map_while(Result::ok) {
            let Ok(far) = std::net::TcpStream::connect(&to) else { continue };
            let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
            for (mut from, mut to) in [(near, far), back] {
                std::thread::spawn(move || {
                    std::io::copy(&mut from, &mut to).ok();
                    to.shutdown(Shutdown::Write).ok();
                });
            }
        }
    });
    addr
}
