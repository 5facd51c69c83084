//! Runs the rotation and renewal procedures of `docs/certificates.md` under load.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;

use super::certificates::read;
use super::harness::until;
use super::hosts::{Hosts, NODE_HOSTS, WORKER_HOST};

pub const SUBMIT: &str = "raftq submit --queue load --payload x";

/// Concurrent loops of submits during a rotation.
const SUBMITTERS: usize = 2;

/// Returns the shell block that follows the marker `<!-- tested: NAME -->`.
pub fn procedure(name: &str) -> &'static str {
    let page = include_str!("../../docs/certificates.md");
    let (_, rest) = page.split_once(&format!("<!-- tested: {name} -->\n```sh\n")).unwrap();
    rest.split_once("```").unwrap().0
}

/// Stops the load also when the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Waits until every node has reloaded more often than `before`.
fn await_reloads(hosts: &Hosts, before: [usize; 3]) {
    until("every node reloads", || {
        reloads(hosts).iter().zip(before).all(|(now, before)| *now > before).then_some(())
    });
}

fn reloads(hosts: &Hosts) -> [usize; 3] {
    NODE_HOSTS.map(|host| hosts.log(host).matches("reloaded the certificates").count())
}

/// Transfers leadership, so that the worker must reconnect, and checks that it runs a job.
fn worker_follows_a_new_leader(hosts: &Hosts) {
    until("a transfer", || {
        hosts.try_run("queue-a", "raftq cluster transfer").status.success().then_some(())
    });
    hosts.run(WORKER_HOST, &format!("{SUBMIT} --wait --timeout 30s"));
}

fn rotate_and_renew(hosts: &Hosts) {
    let old_ca = read(hosts.dir("queue-a").join("tls/ca.crt"));
    hosts.run("queue-a", "raftq cert client former tls");
    hosts.run("queue-a", procedure("rotate"));
    let trusted = hosts.trusted_cas();
    assert!(trusted.iter().all(|ca| *ca == trusted[0] && !ca.contains(&old_ca)), "{trusted:?}");
    for node in 1..=3 {
        let addr = format!("\"$(echo \"$RAFTQ_ADDRS\" | cut -d, -f{node})\"");
        let ready = format!("RAFTQ_CERT=former.pem raftq cluster ready --addrs {addr}");
        until("the old CA is rejected", || {
            (hosts.try_run("queue-a", &ready).status.code() == Some(5)).then_some(())
        });
    }
    hosts.wait_connected();
    worker_follows_a_new_leader(hosts);

    let before = reloads(hosts);
    hosts.run("queue-a", procedure("renew"));
    await_reloads(hosts, before);
    worker_follows_a_new_leader(hosts);
    for host in NODE_HOSTS {
        hosts.run(host, "raftq cluster ready --wait --timeout 30s");
        assert!(!hosts.log(host).contains("reload failed"));
    }
}

pub fn rotate_and_renew_under_load(mut hosts: Hosts) {
    hosts.bootstrap();
    let mut worker = hosts.spawn(WORKER_HOST, "raftq worker --queue load --slots 4 --exec true");
    hosts.run(WORKER_HOST, &format!("{SUBMIT} --wait --timeout 30s"));
    let (is_done, submitted) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        for _ in 0..SUBMITTERS {
            scope.spawn(|| {
                while !is_done.load(Relaxed) {
                    hosts.run(WORKER_HOST, &format!("{SUBMIT} --wait --timeout 30s"));
                    submitted.fetch_add(1, Relaxed);
                }
            });
        }
        rotate_and_renew(&hosts);
    });
    assert!(worker.is_running());
    assert!(submitted.load(Relaxed) >= SUBMITTERS);
    eprintln!("{} jobs were submitted and completed, and none failed", submitted.load(Relaxed));
}
