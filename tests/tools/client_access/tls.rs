//! TLS failures, intermediate CAs, and a CA that changes under a running worker.

use std::fs;
use std::path::Path;

use raftq::transport::certificates::{Authority, Pair, new_authority};
use raftq::types::{Millis, NodeId};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::program::{Language, Program, for_both_clients, set_mode};
use crate::needs::Test;
use crate::support::certificates::{PREAMBLE, UNSUPPORTED, read};
use crate::support::harness::Cluster;
use crate::support::scripted_node::silent_listener;

pub(crate) fn tests() -> Vec<Test> {
    for_both_clients! {
        [] => {
            tls_failure_is_reported_as_a_tls_failure,
            a_client_key_that_others_can_read_is_rejected,
            revocation_lists_and_unknown_blocks_are_rejected,
            an_intermediate_ca_is_trusted,
            a_worker_follows_a_change_of_the_ca,
        }
    }
}

fn now() -> Millis {
    raftq::clock::wall()
}

fn client_pem(ca: &Pair) -> String {
    let pair = Authority::new(ca).unwrap().client("tester", now()).unwrap();
    pair.certificate + &pair.key
}

fn write_private(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
    set_mode(path, 0o600);
}

/// Restarts the only node, and the harness's own commands, with certificates of this CA.
fn switch_to(ca: &Pair, cluster: &mut Cluster) {
    cluster.kill(1);
    let node = Authority::new(ca).unwrap().node(NodeId(1), "127.0.0.1", now()).unwrap();
    let (tls, settings) = (cluster.tls().join("node-1"), cluster.settings().join("raftq"));
    write_private(&tls.join("ca.crt"), &ca.certificate);
    write_private(&tls.join("node.crt"), &node.certificate);
    write_private(&tls.join("node.key"), &node.key);
    write_private(&settings.join("ca.crt"), &ca.certificate);
    write_private(&settings.join("client.pem"), &client_pem(ca));
    cluster.spawn(1);
    cluster.wait_connected();
}

fn start(ca: &Pair, program: &mut Program) -> Cluster {
    let mut cluster = Cluster::start("client tls", 1, &["--slots", "0"]);
    switch_to(ca, &mut cluster);
    program.addrs = cluster.addrs();
    program.write_setting("ca.crt", &ca.certificate);
    program.write_setting("client.pem", client_pem(ca));
    cluster
}

fn tls_failure_is_reported_as_a_tls_failure(mut program: Program) {
    let [ca, other] = [(); 2].map(|()| new_authority(now()).unwrap());
    let cluster = start(&ca, &mut program);
    program.write_setting("client.pem", client_pem(&other));
    program.submit(5).expect(4, "TLS failure: the node rejected the client certificate");

    // The last thing that happens is a timeout at the second address.
    let (_listener, unresponsive) = silent_listener();
    program.addrs = format!("{},{unresponsive}", cluster.addrs());
    program.write_setting("ca.crt", &other.certificate);
    let ended = program.submit(5);
    ended.expect(4, "TLS failure");
    assert!(
        ended.stderr.contains("RAFTQ_CA") && !ended.stderr.contains("Are the nodes"),
        "{ended:?}"
    );
}

fn a_client_key_that_others_can_read_is_rejected(mut program: Program) {
    let _cluster = start(&new_authority(now()).unwrap(), &mut program);
    program.submit(30).expect(0, "");
    set_mode(&program.setting("client.pem"), 0o604);
    program.submit(30).expect(if program.language == Language::Rust { 1 } else { 4 }, "chmod 600");
}

fn an_intermediate_ca_is_trusted(mut program: Program) {
    let params = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    };
    let root = Issuer::new(params("root"), KeyPair::generate().unwrap());
    let key = KeyPair::generate().unwrap();
    let certificate = params("intermediate").signed_by(&key, &root).unwrap().pem();
    let _cluster = start(&Pair { certificate, key: key.serialize_pem() }, &mut program);
    program.submit(10).expect(0, "");
}

fn a_worker_follows_a_change_of_the_ca(mut program: Program) {
    let [old, new] = [(); 2].map(|()| new_authority(now()).unwrap());
    let mut cluster = start(&old, &mut program);
    let mut worker = program.worker();
    worker.completes_a_job(&cluster);

    // A half-written file changes nothing, even though the worker has to reconnect.
    program.write_setting("ca.crt", &new.certificate[..100]);
    switch_to(&old, &mut cluster);
    worker.completes_a_job(&cluster);
    assert_eq!(worker.log().matches("keeping the previous credentials").count(), 1);

    switch_to(&new, &mut cluster);
    worker.run_until("it logs the failure", |worker| worker.log().contains("TLS failure"));
    program.write_setting("ca.crt", &new.certificate);
    program.write_setting("client.pem", client_pem(&new));
    worker.completes_a_job(&cluster);
    assert_eq!(worker.log().matches("cannot connect to").count(), 1);
}

fn revocation_lists_and_unknown_blocks_are_rejected(mut program: Program) {
    let _cluster = start(&new_authority(now()).unwrap(), &mut program);
    let code = if program.language == Language::Rust { 1 } else { 4 };
    for name in ["ca.crt", "client.pem"] {
        let valid = read(program.setting(name));
        for (block, error) in UNSUPPORTED {
            program.write_setting(name, format!("{valid}{block}"));
            program.submit(30).expect(code, error);
        }
        program.write_setting(name, format!("{PREAMBLE}{valid}"));
    }
    program.submit(30).expect(0, "");
}
