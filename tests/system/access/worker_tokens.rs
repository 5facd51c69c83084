//! What the Debian package needs for its command worker: a token that outlasts a restore but not a
//! revocation, and that can be replaced.

use crate::support::certificates::{Process, assert_contains, exits};
use crate::support::hosts::Hosts;

const HOST: &str = "queue-a";
const ADD: &str = "raftq token add builder --role worker --commands";
const REVOKE: &str = "raftq token revoke $(cut -d_ -f2 token)";

fn start_node(hosts: &Hosts) -> Process {
    let addr = hosts.addr(1);
    let flags = "--slots 0 --segment 1MiB --data data";
    let node =
        hosts.spawn(HOST, &format!("raftq node --id 1 --listen {addr} --peers 1={addr} {flags}"));
    hosts.run(HOST, &format!("raftq --addrs {addr} cluster ready --wait --timeout 60s"));
    node
}

#[test]
fn reused_token_is_added_again_unless_it_was_revoked() {
    let (hosts, reuse) = (Hosts::on_loopback(), format!("{ADD} --reuse token"));
    let node = start_node(&hosts);
    hosts.run(HOST, &format!("umask 077; {ADD} > token; {reuse}"));
    drop(node);
    hosts.run(HOST, "rm -r data");
    let _node = start_node(&hosts);
    hosts.run(HOST, &format!("{reuse}; raftq token list | grep $(cut -d_ -f2 token); {REVOKE}"));
    assert_contains(&exits(7, &hosts.try_run(HOST, &reuse)), "was revoked");
    hosts.run(HOST, "echo garbage > token");
    exits(1, &hosts.try_run(HOST, &reuse));
    assert_eq!(hosts.run(HOST, "raftq token list --json"), "");
}

#[test]
fn worker_gets_its_name_back_right_after_its_token_is_replaced() {
    let hosts = Hosts::on_loopback();
    let _node = start_node(&hosts);
    let start = |file| {
        let worker = "raftq worker --commands --name builder";
        hosts.spawn(HOST, &format!("env RAFTQ_TOKEN_FILE={file} {worker}"))
    };
    let job = "raftq submit --wait --timeout 60s -- true";
    hosts.run(HOST, &format!("umask 077; {ADD} > token; {ADD} > next"));
    let _revoked = start("token");
    hosts.run(HOST, &format!("{job}; {REVOKE}"));
    let _next = start("next");
    hosts.run(HOST, &job.replace("-- true", "--retries 1 -- true"));
}
