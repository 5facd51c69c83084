//! Thousands of concurrent connections, in a separate process so that descriptors can be counted.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use raftq::net::shared::Patience;

use crate::exclusive;
use crate::support::net_client::{Client, connect};
use crate::support::net_node::{Node, Plan, until};

fn descriptors() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}

fn resident_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Returns how many connections the descriptor limit allows, up to `wanted`. Each needs two.
fn connections_within_limit(wanted: usize) -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    let soft: usize = line.split_whitespace().nth(3).unwrap().parse().unwrap_or(usize::MAX);
    wanted.min((soft.saturating_sub(200)) / 2)
}

fn node_with(first_byte: Duration) -> Node {
    let patience = Patience { first_byte, ..Patience::default() };
    Plan { patience, connections_max: 20_000, ..Plan::default() }.start()
}

#[test]
fn many_connections_cause_no_disruption_or_leak() {
    exclusive::process(exclusive::part, || {
        let node = node_with(Duration::from_secs(3));
        let mut good = Client::connect(node.addr);
        good.ping();
        let before = (descriptors(), resident_kb());
        let count = connections_within_limit(10_000);
        let crowd: Vec<TcpStream> = (0..count).map(|_| connect(node.addr)).collect();
        good.ping();
        let open = || usize::try_from(node.metrics().connections_open.value()).unwrap();
        let silent = || usize::try_from(node.metrics().connections_silent.value()).unwrap();
        until("all were accepted", || open() + silent() > count);
        let grown = resident_kb().saturating_sub(before.1);
        println!("{grown} KiB for {count} connections, both ends");
        good.ping();
        until("the silent ones are closed", || open() == 1 && silent() >= count);
        assert_eq!(silent(), count);
        drop(crowd);
        until("every descriptor is given back", || descriptors() == before.0);
        assert!(grown < 8 * 10_000 + 4096, "{grown} KiB for {count} connections");

        // A thousand more connections close at various points of their first message.
        for number in 0..1000 {
            let mut stream = connect(node.addr);
            let half: &[u8] = match number % 4 {
                0 => b"",
                1 => b"stat",
                2 => b"\xc1RJQ",
                _ => b"GET /met",
            };
            stream.write_all(half).unwrap();
        }
        // The node accepts in order, so after this handshake none of them is still in the backlog.
        drop(Client::connect(node.addr));
        until("they are gone", || open() == 1 && descriptors() == before.0);
        good.ping();
    });
}
