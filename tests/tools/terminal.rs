//! What subcommands ask and show only on a terminal.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::needs::{Need, Test, tests};
use crate::support::harness::{Cluster, path_with_raftq, until};

pub(crate) const SCRIPT: Need =
    Need { what: "script and a terminal", probe: "script -qec true /dev/null" };

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [SCRIPT] => {
            purge_asks_for_confirmation_on_a_terminal,
            payload_is_shown_only_on_a_terminal,
            arguments_of_a_task_are_shown_on_a_terminal,
        }
    }
}

fn purge_asks_for_confirmation_on_a_terminal() {
    let cluster = Cluster::start("purge-question", 1, &["--slots", "0"]);
    let failed = || cluster.ok(&["dead", "list", "--json"]).lines().count();
    let submit = ["submit", "--queue", "q", "--ttl", "1ms", "--lines", "-"];
    assert!(cluster.raftq_in(&submit, "true\n".repeat(50).as_bytes()).status.success());
    until("the failures", || (failed() == 50).then_some(()));
    for (args, answer, is_asked, code) in [
        ("cluster limits --dead-bytes 1", "\n", true, 1),
        ("queue retain q --dead-count 0", "n\n", true, 1),
        ("cluster limits --dead-bytes 1GiB", "", false, 0),
        ("cluster limits --dead-bytes 10000 --yes", "", false, 0),
        ("cluster limits --dead-bytes 1", "y\n", true, 0),
    ] {
        let mut terminal = Command::new("script")
            .args(["-qec", &format!("raftq --addrs {} {args}", cluster.addrs()), "/dev/null"])
            .env("PATH", path_with_raftq())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        terminal.stdin.take().unwrap().write_all(answer.as_bytes()).unwrap();
        let output = terminal.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(
            (text.contains("failed jobs. Continue?"), output.status.code()),
            (is_asked, Some(code)),
            "{text}"
        );
        assert!(code == 0 || failed() == 50);
    }
    until("the purge", || (failed() == 0).then_some(()));
}

fn payload_is_shown_only_on_a_terminal() {
    let cluster = Cluster::start("shown-payload", 1, &["--slots", "0"]);
    let longest = "é".repeat(200);
    for (payload, shown) in [
        (b"{\"to\":\n7}\x1b[2J".to_vec(), ": {\"to\": 7}?[2J".to_owned()),
        (longest.clone().into_bytes(), format!(": {longest}")),
        (format!("{longest}x").into_bytes(), format!(": {longest}\u{2026}")),
        (vec![0xff, 0], String::new()),
    ] {
        let id = cluster.raftq_in(&["submit", "--payload", "-"], &payload).stdout;
        let id = str::from_utf8(&id).unwrap().trim();
        let size = format!("{} bytes of payload", payload.len());
        for verb in ["get", "show"] {
            assert!(cluster.ok(&[verb, id]).contains(&format!("{size}\n")));
            let line = format!("raftq --addrs {} {verb} {id}", cluster.addrs());
            let mut terminal = Command::new("script");
            terminal.args(["-qec", &line, "/dev/null"]).env("PATH", path_with_raftq());
            let text = String::from_utf8(terminal.output().unwrap().stdout).unwrap();
            assert!(text.contains(&format!("{size}{shown}\r\n")), "{text}");
        }
    }
}

fn arguments_of_a_task_are_shown_on_a_terminal() {
    let cluster = Cluster::start("shown-arguments", 1, &["--slots", "0"]);
    let longest = format!(r#"{{"note":"{}","order":42}}"#, "x".repeat(1978));
    let celery = r#"{"body":"secret","headers":{"argsrepr":"(2, ...)","kwargsrepr":"{'a': 1}"}}"#;
    for (payload, meta, shown) in [
        (longest.clone(), "a=b", format!(": {longest}")),
        (format!("{longest}x"), "a=b", format!(": {longest}\u{2026}")),
        (celery.into(), "celery_id=1", ", with the arguments: (2, ...) {'a': 1}".into()),
        ("{}".into(), "celery_id=1", ": {}".into()),
    ] {
        let id = cluster.ok(&["submit", "--meta", "task=t", "--meta", meta, "--payload", &payload]);
        assert!(cluster.ok(&["show", id.trim()]).contains("bytes of payload\n"));
        let line = format!("raftq --addrs {} show {}", cluster.addrs(), id.trim());
        let mut terminal = Command::new("script");
        terminal.args(["-qec", &line, "/dev/null"]).env("PATH", path_with_raftq());
        let text = String::from_utf8(terminal.output().unwrap().stdout).unwrap();
        assert!(text.contains(&format!("bytes of payload{shown}\r\n")), "{text}");
    }
}
