//! `sleep`, `wait-for` and `send`, and how other subcommands show a wait, against a real node.

use std::fs;

use serde_json::{Value, json};

use crate::support::gate;
use crate::support::harness::{Cluster, path_with_raftq, until};
use crate::support::shell::shell;

const ID: &str = "0123456789abcdef0123456789abcdef";

pub(super) fn submit(cluster: &Cluster, options: &[&str], script: &str) -> String {
    let path = format!("PATH={}", path_with_raftq());
    let common = ["--env", &path, "--chdir", cluster.dir().to_str().unwrap()];
    gate::submit(cluster, &[&common[..], options].concat(), script)
}

pub(super) fn await_wait(cluster: &Cluster, id: &str, name: &str) -> Value {
    until("the job waits", || {
        let job: Value =
            serde_json::from_slice(&cluster.raftq(&["get", id, "--json"]).stdout).ok()?;
        (job["waiting_for"]["name"] == name).then_some(job)
    })
}

#[test]
fn suspended_job_is_shown_as_waiting_and_not_as_failed() {
    let cluster = Cluster::start("wait shown", 1, &[]);
    let id = submit(&cluster, &[], "raftq sleep rest 45d; raftq wait-for approval --within 3d");
    let job = await_wait(&cluster, &id, "rest");
    assert!(job["waiting_for"]["sleep"] == true && job["error"].is_null(), "{job}");
    assert!(cluster.ok(&["show", &id]).contains("sleeps in \"rest\" until 2"));
    cluster.ok(&["send", &id, "rest"]);
    await_wait(&cluster, &id, "approval");
    assert!(cluster.ok(&["get", &id]).contains("waits for  approval\n"));
    assert!(cluster.ok(&["top", "--count", "1"]).contains("no failures"));
    assert!(cluster.json(&["workflow", "show", &id])["first_failure"].is_null());
    let events = cluster.ok(&["watch", "--from", "oldest", "--job", &id, "--limit", "3"]);
    assert!(events.contains("until=") && !events.contains("error"), "{events}");

    let token = cluster.ok(&["token", "add", "carol", "--commands"]);
    let send =
        format!("RAFTQ_TOKEN={} raftq send {id} approval '$(false) \"a\"' --json", token.trim());
    let send = || serde_json::from_str::<Value>(&shell(&cluster, &send).1).unwrap();
    assert_eq!(send()["duplicate"], false);
    assert_eq!(cluster.json(&["wait", &id])["stdout"], "$(false) \"a\"\n");
    assert_eq!(send(), json!({"status": "completed", "duplicate": true}));
    let shown = cluster.ok(&["show", &id]);
    assert!(shown.lines().any(|it| it.contains("approval") && it.contains("carol")), "{shown}");
}

#[test]
fn suspended_job_does_not_show_its_earlier_error() {
    let cluster = Cluster::start("wait cause", 1, &[]);
    let script = "[ $RAFTQ_ATTEMPT != 1 ] && raftq sleep rest 1d";
    let id = submit(&cluster, &["--retries", "1", "--backoff", "0s"], script);
    for job in [await_wait(&cluster, &id, "rest"), cluster.json(&["list"])] {
        assert!(job["error"].is_null() && job.get("cause").is_none(), "{job}");
    }
    cluster.ok(&["cancel", &id]);
    assert!(!cluster.ok(&["show", &id]).contains("attempt 3"));
}

#[test]
fn timed_out_wait_for_prints_default_or_exits_with_124() {
    let cluster = Cluster::start("wait timeout", 1, &[]);
    let script =
        "raftq wait-for a --within 1ms --default no; raftq wait-for b --within 0s; echo $?";
    let id = submit(&cluster, &[], script);
    assert_eq!(cluster.json(&["wait", &id])["stdout"], "no\n124\n");
    assert_eq!(cluster.raftq(&["send", &id, "a", "yes"]).status.code(), Some(1));
}

#[test]
fn rejected_signals_have_specific_exit_codes() {
    let cluster = Cluster::start("send rejected", 1, &["--slots", "0"]);
    let (id, largest) = (submit(&cluster, &[], "true"), "x".repeat(16 << 10));
    let code = |id: &str, name: &str, value: &str| {
        cluster.raftq(&["send", id, name, value]).status.code().unwrap()
    };
    assert_eq!(code(&id, "a", &format!("{largest}x")), 2);
    assert_eq!(code(&id, "a", &largest), 0);
    assert_eq!([code(&id, "a", "-1"), code(&id, "", "x"), code(ID, "a", "x")], [1, 2, 3]);
}

#[test]
fn invalid_wait_stops_the_script_and_fails_the_job() {
    let cluster = Cluster::start("wait impossible", 1, &[]);
    for (option, wait, reason) in [
        ("--at-most-once", "raftq sleep a 1d", "once"),
        ("--at-most-once", "x=$(timeout 60 raftq sleep a 1d; touch skipped)", "once"),
        ("--at-most-once", "raftq wait-for a --within 1d | (cat; touch skipped)", "once"),
        ("--retries=3", "raftq sleep a 0s; raftq sleep a 1d", "stopping the script"),
        ("--retries=3", "raftq step s -- sh -c 'raftq sleep a 1d; touch skipped'", "inside a step"),
        ("--retries=0", "env -i \"$(command -v raftq)\" sleep a 1d", "is not set"),
        ("--retries=0", "raftq --timeout 1m wait-for a", "--within"),
        ("--retries=0", "raftq sleep a \"$UNSET\"", "DUR"),
    ] {
        let id = submit(&cluster, &[option], &format!("trap 'exit 0' TERM; {wait}; touch skipped"));
        assert_eq!(cluster.raftq(&["wait", &id]).status.code(), Some(8), "{wait}");
        let job = cluster.json(&["get", &id]);
        assert!(job["attempt"] == 1 && job["output"].as_str().unwrap().contains(reason), "{job}");
        assert!(!fs::exists(cluster.dir().join("skipped")).unwrap(), "{wait}");
    }
}

#[test]
fn failed_wait_outside_a_job_does_not_kill_the_shell() {
    let cluster = Cluster::start("wait outside", 1, &["--slots", "0"]);
    let script = format!(
        "raftq sleep a 1s; echo $?; export RAFTQ_JOB_ID={ID} RAFTQ_FENCE=1; raftq sleep a; echo $?"
    );
    assert_eq!(shell(&cluster, &script).1, "2\n2\n");
}

#[test]
fn run_exits_with_125_if_a_resumed_job_prints_its_output_again() {
    let cluster = Cluster::start("wait run", 1, &[]);
    let other = ID.replace('0', "1");
    for (id, before, expected) in
        [(ID, "true", (0, "yes\n")), (&*other, "echo a", (125, "a\na\nyes\n"))]
    {
        let (code, stdout, _) = shell(
            &cluster,
            &format!(
                "raftq run --id {id} -- sh -c '{before}; raftq wait-for go --within 1d' 2>{id} &
             until grep -qs 'waits for signal \"go\"' {id}; do sleep 0.02; done
             raftq send {id} go yes >&2; wait $!"
            ),
        );
        assert_eq!((code, &*stdout), expected, "{:?}", fs::read_to_string(cluster.dir().join(id)));
    }
}

#[test]
fn run_loses_no_output_across_short_sleeps() {
    let cluster = Cluster::start("wait run short", 1, &[]);
    let script =
        "for n in a b c; do raftq step $n --stream -- echo did-$n >&2; raftq sleep $n 1ms; done";
    let (code, _, stderr) = shell(&cluster, &format!("raftq run -- sh -c '{script}'"));
    assert!(code == 0 && stderr.matches("did-").count() == 3, "{code}: {stderr}");
}

#[test]
fn send_and_wait_say_which_signal_the_job_needs() {
    let cluster = Cluster::start("send notices", 1, &[]);
    let script = "for n in 1 2; do raftq wait-for round-$n --signal approval --within 1d; done";
    let id = submit(&cluster, &[], script);
    let notice = |args: &str| {
        let (code, _, stderr) = shell(&cluster, &format!("raftq send {id} {args}"));
        assert_eq!(code, 0, "{stderr}");
        stderr
    };
    await_wait(&cluster, &id, "approval");
    assert!(notice("aproval yes").contains("is waiting for \"approval\""));
    assert!(cluster.ok(&["why", &id]).contains("'aproval'"));
    assert_eq!(notice("approval yes"), "");
    await_wait(&cluster, &id, "approval");
    assert!(notice("approval yes").contains("new --key"));
    let on_terminal = format!(
        "script -qefc 'raftq wait {id}' terminal </dev/null >/dev/null &
         until grep -qs 'raftq send {id} approval' terminal; do sleep 0.02; done
         raftq send {id} approval @a --key 2; wait $!"
    );
    let (code, _, stderr) = shell(&cluster, &on_terminal);
    assert!(code == 0 && stderr.contains("use --file"), "{stderr}");
    assert_eq!(cluster.json(&["wait", &id])["stdout"], "yes\n@a\n");
}

#[test]
fn value_from_a_file_is_the_same_in_any_encoding_and_shown_whole() {
    let cluster = Cluster::start("send file", 1, &["--slots", "0"]);
    let id = submit(&cluster, &[], "true");
    let largest = format!("\u{e9}\n{}", "x".repeat((16 << 10) - 3));
    let send = |bytes: &[u8], source: &str| {
        fs::write(cluster.dir().join("value"), bytes).unwrap();
        shell(&cluster, &format!("raftq send {id} text --file {source}")).0
    };
    assert_eq!(send(format!("{largest}x").as_bytes(), "value"), 2);
    assert_eq!([send(b"", "/dev/zero"), send(b"", "missing")], [2, 2]);
    assert_eq!(shell(&cluster, &format!("echo {id} | raftq send - text --file -")).0, 2);
    let windows = format!("\u{feff}{largest}\n").replace('\n', "\r\n");
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [&utf16, windows.as_bytes(), largest.as_bytes()] {
        assert_eq!([send(bytes, "value"), send(bytes, "- <value")], [0, 0]);
    }
    assert_eq!(cluster.json(&["show", &id])["signals"][0]["value"], largest);
}

#[test]
fn file_that_is_not_text_is_sent_only_as_binary() {
    let cluster = Cluster::start("send binary", 1, &[]);
    let files: [(&[u8], &str); 6] = [
        (b"\x0a\x0dorder-1234567", "line 2 has a CR without an LF"),
        (b"a\r\n\x12b\n", "line 2 has a control character (U+0012)"),
        (b"a\r", "line 1 has a CR without an LF"),
        (b"caf\xe9\r\n", "line 1 is not UTF-8"),
        (b"\xef\xbb\xbfa\0", "line 1 has a zero byte"),
        (b"\xff\xfe\x01\x02\x03", "line 1 is not UTF-8"),
    ];
    for (bytes, why) in files {
        let id = submit(&cluster, &[], "raftq wait-for v --within 1h >received");
        fs::write(cluster.dir().join("value"), bytes).unwrap();
        let (code, _, error) = shell(&cluster, &format!("raftq send {id} v --file value"));
        assert!(code == 2 && error.contains(&format!("value: {why}")), "{error}");
        assert!(error.contains("--binary"), "{error}");
        assert_eq!(shell(&cluster, &format!("raftq send {id} v --binary --file - <value")).0, 0);
        cluster.ok(&["wait", &id]);
        assert_eq!(fs::read(cluster.dir().join("received")).unwrap(), [bytes, b"\n"].concat());
    }
    assert_eq!(shell(&cluster, &format!("raftq send {ID} v --binary text")).0, 2);
}

#[test]
fn send_accepts_a_key_that_starts_with_a_hyphen() {
    let cluster = Cluster::start("send hyphen", 1, &["--slots", "0"]);
    let id = submit(&cluster, &[], "true");
    for (at, key) in ["-x", "--Qz_9", "-"].into_iter().enumerate() {
        assert_eq!(cluster.json(&["send", &id, "say", "hi", "--key", key])["duplicate"], false);
        assert_eq!(cluster.json(&["show", &id])["signals"][at]["key"], key);
    }
}

#[test]
fn invalid_json_for_a_task_gets_advice_for_its_source() {
    let cluster = Cluster::start("send invalid", 1, &["--slots", "0"]);
    let id = cluster.ok(&["submit", "--meta", "task=t", "--payload", "{}"]);
    fs::write(cluster.dir().join("value"), "{\n\"a\": 1,\n}\n").unwrap();
    for (source, advice, other) in [("yes", "shell", "line"), ("--file value", "line 3", "shell")] {
        let (code, _, stderr) = shell(&cluster, &format!("raftq send {} go {source}", id.trim()));
        assert!(code == 2 && stderr.contains(advice) && !stderr.contains(other), "{stderr}");
    }
}

#[test]
fn replayed_call_drains_its_input_and_keeps_the_first_order() {
    let cluster = Cluster::start("replayed call", 1, &[]);
    // The replay gets other lines, and more of them than a pipe holds.
    let script =
        "lines() { [ $RAFTQ_ATTEMPT = 1 ] && printf 'b\\na\\n' || seq 99999 || touch broken; }
        lines | raftq call parts --within 1d --each-line - --array-limit 1 -- printf %s {line}";
    let job = cluster.json(&["wait", &submit(&cluster, &[], script)]);
    assert_eq!((job["stdout"].as_str(), job["attempt"].as_u64()), (Some("b\na\n"), Some(2)));
    assert!(!cluster.dir().join("broken").exists());

    let changed = submit(&cluster, &[], "exec raftq call c --within 1d -- echo $RAFTQ_ATTEMPT");
    assert_eq!(cluster.raftq(&["wait", &changed]).status.code(), Some(8));
    let error = cluster.json(&["get", &changed])["error"].to_string();
    assert!(error.contains("has other arguments"), "{error}");
}
