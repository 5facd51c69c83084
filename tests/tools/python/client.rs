//! The library and command line of `scripts/raftq.py`, against real nodes.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use crate::needs::{PYTHON, Test, python, python_path, tests};
use crate::support::gate::{Gate, runner, submit};
use crate::support::harness::{self, Cluster};
use crate::support::shell::{ok, shell};

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [PYTHON] => {
            python_client_works_with_and_without_tls,
            python_supports_streams_options_and_full_exceptions,
            python_client_follows_job_output,
        }
    }
}

/// A Python program that uses job options and queue settings.
const PYTHON_LIBRARY: &str = r#"
import sys
from raftq import Client, Refused
with Client(sys.argv[1].split(",")) as client:
    job = client.submit(command=["sh", "-c", "exit 3"], retries=1, backoff_ms=0, priority=9, timeout_ms=60_000)
    ended = client.wait([job])[job]
    assert (ended["status"], ended["attempt"], ended["options"]["priority"]) == ("failed", 2, 9), ended
    past = client.get(job)["past"]
    assert [(it["attempt"], it["exit_code"]) for it in past] == [(1, 3)], past
    assert client.retry([job]) == {job: {}}
    assert client.wait([job])[job]["attempt"] == 4
    assert client.purge([job]) == {job: {}}
    client.change_queue("slow", {"limit": 2})
    client.change_queue("slow", "drain")
    slow = [queue for queue in client.queues() if queue["name"] == "slow"]
    assert slow[0]["limit"] == 2 and slow[0]["draining_ms"] > 0, slow
    try:
        client.submit(payload=b"x", queue="slow")
    except Refused as no:
        assert no.name == "FAILED_PRECONDITION", no
    else:
        raise AssertionError("taken")
    try:
        client.submit(command=["true"], prio=1)
    except ValueError as no:
        assert "prio" in str(no)
    jobs = [{"payload": b"%d" % n, "queue": "together", "priority": 3} for n in range(300)]
    taken = client.submit_batch(jobs, atomic=True)
    assert len({job["id"] for job in taken}) == 300 and all(job["created"] for job in taken), taken
    assert len(client.list(queue="together", limit=1000)) == 300
    try:
        client.submit_batch([{"command": ["true"], "queue": "part"}, {"payload": b"x", "queue": "slow"}], atomic=True)
    except Refused as no:
        assert (no.name, no.item, no.unknown, len(no.job_ids)) == ("FAILED_PRECONDITION", 1, False, 2), no
    else:
        raise AssertionError("taken")
    try:
        client.submit_batch([{"command": ["true"]}] * 1025, atomic=True)
    except ValueError as no:
        assert "1024" in str(no)
    each = client.submit_batch([{"command": ["true"], "queue": "part"}] * 130 + [{"payload": b"x", "queue": "slow"}])
    assert [job["created"] for job in each[:130]] == [True] * 130 and each[130].name == "FAILED_PRECONDITION", each[130]
    assert len(client.list(queue="part", limit=1000)) == 130
    # Split into requests, this cancel would fail the dependents in the later requests.
    first = client.submit(payload=b"x", queue="bulk")
    ids = [first] + [job["id"] for job in client.submit_batch([{"payload": b"x", "queue": "bulk", "after": [first]}] * 1100)]
    assert ids == sorted(ids)
    results = client.cancel(ids + [bytes(16)])
    assert results.pop(bytes(16)).name == "NOT_FOUND"
    assert results == {job: {"status": "cancelled"} for job in ids}
print("all is well")
"#;

fn python_client_works_with_and_without_tls() {
    let python = python();
    let cluster = Cluster::start("python", 3, &[]);
    check_python_client(&cluster, python);
    drop(cluster);
    check_python_client(&Cluster::start_encrypted("python-tls", 3, &[]), python);
}

fn check_python_client(cluster: &Cluster, python: &str) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/raftq.py");
    let run = |args: &[&str]| {
        let output = Command::new(python)
            .arg(script)
            .env("XDG_CONFIG_HOME", cluster.settings())
            .args(["--addrs", &cluster.addrs()])
            .args(args)
            .output()
            .unwrap();
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.code(), String::from_utf8(output.stdout).unwrap(), told)
    };
    let (code, out, told) = run(&["submit", "--wait", "--", "echo", "from python"]);
    assert_eq!((code, out.as_str()), (Some(0), "from python\n"), "{told}");
    let (code, _, told) = run(&["submit", "--wait", "--", "sh", "-c", "exit 3"]);
    assert_eq!(code, Some(8), "{told}");
    let (code, out, told) = run(&["list", "--status", "completed"]);
    assert!(code == Some(0) && out.contains("node-"), "{out}{told}");
    let library = Command::new(python)
        .arg("-c")
        .arg(PYTHON_LIBRARY)
        .arg(cluster.addrs())
        .env("PYTHONPATH", python_path())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("XDG_CONFIG_HOME", cluster.settings())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&library.stdout), "all is well\n", "{library:?}");
    let spec = concat!(env!("CARGO_MANIFEST_DIR"), "/wire-spec.md");
    let (code, out, told) = run(&["selftest", "--spec", spec]);
    assert_eq!(code, Some(0), "{out}{told}");
}

fn python_supports_streams_options_and_full_exceptions() {
    let python = python();
    let cluster = Cluster::start("python commands", 1, &[]);
    let (python, root) = (harness::quoted(python), harness::quoted(env!("CARGO_MANIFEST_DIR")));
    let line =
        format!("PYTHONPATH={root}/scripts {python} -B {root}/tests/tools/python/commands.py");
    let (code, _, stderr) = shell(&cluster, &line);
    assert_eq!(code, 0, "{stderr}");
    let job = "submit --wait -- sh -c 'echo a; echo b >&2; echo c'";
    assert_eq!(
        shell(&cluster, &format!("{python} {root}/scripts/raftq.py {job}")),
        ok("a\nc\n", "b\n")
    );
}

fn python_client_follows_job_output() {
    let python = python();
    let cluster = Cluster::start("logs python", 3, &[]);
    let gate = Gate::new(&cluster, "gate");
    let id = submit(&cluster, &[], &format!("echo one; {}; echo two", gate.shell()));
    runner(&cluster, &id, 1);
    for node in cluster.ids() {
        let mut child = Command::new(python)
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/raftq.py"))
            .args(["--addrs", cluster.addr(node), "logs", "-f", &id])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut text = String::new();
        stdout.read_line(&mut text).unwrap();
        assert_eq!(text, "one\n");
        gate.open();
        stdout.read_to_string(&mut text).unwrap();
        assert_eq!(text, "one\ntwo\n");
        assert!(child.wait().unwrap().success());
    }
}
