//! Runs the procedures of `docs/certificates.md` exactly as they are written there.

use std::fs;

use crate::support::certificates::{Ca, DAY, assert_contains, exits, put};
use crate::support::hosts::{Hosts, NODE_HOSTS, WORKER_HOST};
use crate::support::rotation::{SUBMIT, procedure, rotate_and_renew_under_load};

#[test]
fn ca_rotation_and_renewal_succeed_under_load_on_loopback() {
    rotate_and_renew_under_load(Hosts::on_loopback());
}

/// Stops a cluster that holds one job, and gives every node an expired certificate from `ca`.
fn expire(hosts: &mut Hosts, ca: &Ca) {
    hosts.run(WORKER_HOST, SUBMIT);
    hosts.kill_all();
    for (host, id) in NODE_HOSTS.into_iter().zip(1..) {
        ca.node(id, (-9 * DAY, -DAY)).install(&hosts.dir(host).join("tls"));
    }
}

#[test]
fn cluster_recovers_after_all_node_certificates_expired() {
    let mut hosts = Hosts::on_loopback();
    hosts.bootstrap();
    let ca = Ca::load(&hosts.dir("queue-a").join("tls"));
    expire(&mut hosts, &ca);
    let too_early = hosts.try_run("queue-a", "raftq cluster invite 2 --tls tls");
    assert_contains(&exits(1, &too_early), "raftq cert reissue tls");

    let (reissue, tickets) = procedure("renew").split_at(procedure("renew").find("for ").unwrap());
    hosts.run("queue-a", reissue);
    hosts.start(1);
    hosts.run("queue-a", tickets);
    hosts.start(2);
    hosts.start(3);
    hosts.wait_connected();
    assert_contains(&hosts.run(WORKER_HOST, "raftq list"), "load");
}

#[test]
fn cluster_recovers_after_the_ca_expired_and_its_key_was_lost() {
    let mut hosts = Hosts::on_loopback();
    hosts.bootstrap();
    let ca = Ca::new("expired", (-9 * DAY, -DAY), None);
    expire(&mut hosts, &ca);
    for host in NODE_HOSTS.into_iter().chain([WORKER_HOST]) {
        put(hosts.dir(host).join("tls/ca.crt"), &ca.certificate);
        put(hosts.dir(host).join("config/raftq/ca.crt"), &ca.certificate);
    }
    fs::remove_file(hosts.dir("queue-a").join("tls/ca.key")).unwrap();

    let (functions, steps) = procedure("rotate").split_once("# 1.").unwrap();
    let (first, rest) = steps.split_once("raftq cert rotate switch \"$TLS\"").unwrap();
    let (second, third) = rest.split_once("# 3.").unwrap();
    hosts.run("queue-a", &format!("{functions}#{first}raftq cert rotate switch --force tls"));
    hosts.start(1);
    hosts.run("queue-a", second);
    hosts.start(2);
    hosts.start(3);
    hosts.run("queue-a", &format!("{functions}#{third}"));
    hosts.wait_connected();
    assert_contains(&hosts.run(WORKER_HOST, "raftq list"), "load");
}

#[test]
fn remaining_nodes_replace_the_ca_after_its_host_is_lost() {
    let mut hosts = Hosts::on_loopback();
    hosts.bootstrap();
    hosts.kill(1);
    fs::remove_dir_all(hosts.dir("queue-a")).unwrap();
    fs::create_dir(hosts.dir("queue-a")).unwrap();
    let too_early = hosts.try_run("queue-c", "raftq cert rotate start tls");
    assert_contains(&exits(1, &too_early), "> tls/peers");

    // Node 2 comes last, so that its address is followed by the file's newline.
    let peers =
        procedure("peers").replace("2=queue-b.internal:7101", &format!("3={}", hosts.addr(3)));
    hosts
        .run("queue-c", &peers.replace("3=queue-c.internal:7101", &format!("2={}", hosts.addr(2))));
    hosts.run("queue-c", &format!("NODES=2=queue-b\n{}", procedure("rotate")));
    let invite = format!("raftq cluster invite 1 --at {} --tls tls", hosts.addr(1));
    hosts.run("queue-c", &format!("{invite} > ../queue-a/ticket"));
    let flags = "--slots 0 --segment 1MiB --data data --tls tls";
    let _node = hosts.spawn("queue-a", &format!("raftq node --join @ticket --replace {flags}"));
    hosts.run(WORKER_HOST, "raftq cluster ready --wait --timeout 60s");
    hosts.run(WORKER_HOST, SUBMIT);
}
