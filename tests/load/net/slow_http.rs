//! Slow HTTP work must not delay Raft links or sessions. The test runs in its own process, with a
//! single executor thread.

use std::io::Write;
use std::sync::Arc;

use async_global_executor::{GlobalExecutorConfig, init_with_config};
use crossbeam_channel::{Sender, bounded};
use futures::future::BoxFuture;
use raftq::net::http::messages::{Request, Response, text};
use raftq::net::shared::{Ctx, Site};
use raftq::wire::hello::Role;

use crate::exclusive;
use crate::support::net_client::{Client, connect, raft_heartbeat};
use crate::support::net_node::{LONG, Plan};

/// A site that blocks its thread until the test drops the receiver.
#[derive(Debug)]
struct BlockingSite(Sender<()>);

impl Site for BlockingSite {
    fn answer(&self, _: Arc<Ctx>, _: Request) -> BoxFuture<'static, Response> {
        while self.0.send(()).is_ok() {}
        Box::pin(async { text(hyper::StatusCode::OK, "") })
    }
}

#[test]
fn blocked_http_handler_delays_neither_peers_nor_sessions() {
    exclusive::process(exclusive::machine, || {
        init_with_config(GlobalExecutorConfig::default().with_min_threads(1).with_max_threads(1));
        let (sender, receiver) = bounded(0);
        let node = Plan { site: Some(Arc::new(BlockingSite(sender))), ..Plan::of_two() }.start();
        // Declared after the node, so that the handler returns before the node closes.
        let blocked = receiver;
        let mut browser = connect(node.addr);
        browser.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        blocked.recv_timeout(LONG).expect("the handler runs");

        let mut peer = Client::peer(node.addr, 2, 1, Role::Raft);
        peer.send_frame(&raft_heartbeat().to_frame());
        node.outlets.peers.recv_timeout(LONG).expect("the Raft thread gets the message");
        Client::connect(node.addr).ping();
    });
}
