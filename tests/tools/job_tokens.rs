//! What a command can do under `--run-as`, where it has only its job token.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::Value;

use crate::needs::{PYTHON, ROOT, Test, python, tests};
use crate::support::binary::raftq_binary;
use crate::support::certificates::{assert_contains, command, exits};
use crate::support::harness::{Cluster, until};
use crate::support::probe::{Caller, Outcome, Probe, add_token};
use crate::support::service::Running;

pub(crate) fn tests() -> Vec<Test> {
    tests! {
        [ROOT] => {
            job_token_allows_only_progress_reports_and_reading_prerequisites,
            callback_job_token_can_read_the_batch_members,
            job_token_can_read_array_elements,
            job_token_calls_over_http_only_for_its_own_attempt_and_submitter,
            job_on_a_command_worker_needs_only_its_job_token,
            failure_handler_job_token_can_read_the_failed_job,
            a_job_token_needs_no_certificate_in_an_encrypted_cluster,
        }
        [ROOT, PYTHON] => {
            python_falls_back_to_the_job_token,
        }
    }
}

/// Prints the exit code of each subcommand, then the job token, and waits for a file.
const SCRIPT: &str = r#"
    raftq=$0 before=$1 other=$2 dir=$3
    try() { "$raftq" "$@" >/dev/null 2>&1; printf '%s=%s ' "$1" $?; }
    try progress 40 halfway
    try get "$RAFTQ_JOB_ID"
    try show "$RAFTQ_JOB_ID"
    "$raftq" result "$before" | tr '\n' ' '
    "$raftq" get --json "$before" | grep -c hunter2 | tr '\n' ' '
    "$raftq" inputs | tr '\n' ' '
    try inputs "$other"
    try result "$other"
    try list
    try submit -- true
    export RAFTQ_TOKEN=$RAFTQ_JOB_TOKEN RAFTQ_ADDRS=$RAFTQ_JOB_ADDR
    try get "$other"
    try cancel "$RAFTQ_JOB_ID"
    try submit -- true
    try token list
    echo "$RAFTQ_JOB_TOKEN $RAFTQ_JOB_ADDR" >"$dir/token.tmp" && mv "$dir/token.tmp" "$dir/token"
    until [ -e "$dir/go" ]; do sleep 0.05; done
"#;

fn check(mut cluster: Cluster) {
    // The command runs on a follower, which has to forward its progress.
    let follower = cluster.leader() % 3 + 1;
    cluster.kill(follower);
    cluster.spawn_with(follower, &["--tag", "here"]);
    let dir = cluster.dir().join("shared");
    fs::create_dir(&dir).unwrap();
    for (path, mode) in [(cluster.dir(), 0o755), (&dir, 0o777)] {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    // Copied by another process: a child forked meanwhile would hold the file open for writing.
    let program = dir.join("raftq").display().to_string();
    let copied = Command::new("cp").args([raftq_binary(), &program]).status();
    assert!(copied.unwrap().success());
    let submit = |args: &[&str]| cluster.ok(&[&["submit"], args].concat()).trim().to_owned();
    let before = submit(&["--env", "PASSWORD=hunter2", "--", "sh", "-c", "echo first # hunter2"]);
    let other = submit(&["--", "echo", "private"]);
    let command = ["sh", "-c", SCRIPT, &program, &before, &other, dir.to_str().unwrap()];
    let job = submit(
        &[&["--tag", "here", "--after", &before, "--env", "PIN=hunter3", "--"], &command[..]]
            .concat(),
    );

    let line = until("the command has run", || fs::read_to_string(dir.join("token")).ok());
    let (token, addr) = line.trim().split_once(' ').unwrap();
    assert_eq!(addr, cluster.addr(follower));
    let running = cluster.json(&["get", &job]);
    assert!(running.to_string().contains("halfway") && !running.to_string().contains(token));
    // The caller is root, which must not add to the token's rights.
    let caller = Caller::with("job", token);
    let status = |line: &str, body: &str| {
        until("a response", || caller.http(addr, line, "", body).ok().filter(|it| it.0 != 503)).0
    };
    let progress = format!(r#"{{"fence":{},"percent":60}}"#, running["fence"]);
    assert_eq!(status(&format!("POST /api/v1/jobs/{job}:progress"), &progress), 200);
    assert_eq!(status(&format!("POST /api/v1/jobs/{other}:progress"), &progress), 403);
    let poll = format!(r#"{{"fence":{},"name":"go","timeout_ms":0}}"#, running["fence"]);
    assert_eq!(status(&format!("POST /api/v1/jobs/{job}:wait-for"), &poll), 200);
    assert_eq!(status(&format!("POST /api/v1/jobs/{other}:wait-for"), &poll), 403);
    assert_eq!(status(&format!("POST /api/v1/jobs/{job}:send"), r#"{"name":"go"}"#), 403);
    assert_eq!(status("POST /api/v1/jobs:save-checkpoints", "{}"), 403);
    assert_eq!(status(&format!("GET /api/v1/jobs/{job}"), ""), 200);
    let (_, own) = caller.http(addr, &format!("GET /api/v1/jobs/{job}"), "", "").unwrap();
    assert!(own.contains("PIN") && !own.contains("hunter3"), "{own}");
    assert_eq!(status(&format!("GET /api/v1/jobs/{before}/result"), ""), 200);
    assert_eq!(status(&format!("GET /api/v1/jobs/{job}/inputs"), ""), 200);
    assert_eq!(status(&format!("GET /api/v1/jobs/{other}/inputs"), ""), 403);
    assert_eq!(status(&format!("GET /api/v1/jobs/{before}"), ""), 403);
    assert_eq!(status(&format!("GET /api/v1/jobs/{other}/result"), ""), 403);
    let verdict = |addr: &str, probe| {
        until("a verdict", || {
            Some(caller.probe(addr, probe)).filter(|it| *it != Outcome::Unavailable)
        })
    };
    for probe in Probe::ALL {
        assert_eq!(verdict(addr, probe), Outcome::Denied, "{probe:?}");
        assert_eq!(verdict(cluster.addr(follower % 3 + 1), probe), Outcome::Unauthenticated);
    }

    fs::write(dir.join("go"), "").unwrap();
    cluster.ok(&["wait", &job]);
    assert_eq!(
        cluster.ok(&["result", &job]),
        "progress=0 get=0 show=0 first 0 first inputs=7 result=7 list=7 submit=7 \
         get=7 cancel=7 submit=7 token=7 "
    );
    until("the token has ended with its attempt", || {
        (status(&format!("GET /api/v1/jobs/{job}"), "") == 401).then_some(())
    });
}

fn job_token_allows_only_progress_reports_and_reading_prerequisites() {
    check(Cluster::start("job token", 3, &["--run-as", "nobody"]));
}

fn a_job_token_needs_no_certificate_in_an_encrypted_cluster() {
    check(Cluster::start_encrypted("job token tls", 3, &["--run-as", "nobody"]));
}

/// A command that prints its token, and keeps running.
const PRINT_TOKEN: &str = "echo $RAFTQ_JOB_TOKEN; exec sleep 600";

fn job_token_calls_over_http_only_for_its_own_attempt_and_submitter() {
    let cluster = Cluster::start("job token calls", 1, &["--run-as", "nobody"]);
    let bound = add_token(&cluster, "bound", &["--commands", "--queue", "default"]);
    let body = format!(r#"{{"command":["sh","-c","{PRINT_TOKEN}"]}}"#);
    let job = "1".repeat(32);
    let send = |token: &str, line: &str, body: &str| {
        let send = || Caller::with("caller", token).http(cluster.addr(1), line, "", body);
        until("a response", || send().ok().filter(|it| it.0 != 503)).0
    };
    assert_eq!(send(&bound, &format!("PUT /api/v1/jobs/{job}"), &body), 201);
    let token =
        until("the token", || Some(cluster.ok(&["logs", &job])).filter(|it| it.ends_with('\n')));
    let (token, other) = (token.trim(), "2".repeat(32));
    let fence = cluster.json(&["get", &job])["fence"].as_u64().unwrap();
    let call = |id: &str, fence: u64, name: &str, jobs: &str| {
        let body = format!(
            r#"{{"fence":{fence},"name":"{name}","timeout_ms":600000,"is_array":true,"jobs":[{jobs}]}}"#
        );
        send(token, &format!("POST /api/v1/jobs/{id}:call"), &body)
    };
    let read = |id: &str, fence: u64| {
        send(token, &format!("GET /api/v1/jobs/{id}/calls?fence={fence}&name=none"), "")
    };
    assert_eq!([call(&job, fence, "none", ""), read(&job, fence)], [200, 200]);
    for (id, fence) in [(&other, fence), (&job, fence + 1)] {
        assert_eq!([call(id, fence, "none", ""), read(id, fence)], [403, 403]);
    }
    assert_eq!(call(&job, fence, "far", r#"{"queue":"far","payload":"x"}"#), 403);
    assert_eq!(call(&job, fence, "own", r#"{"payload":"x"}"#), 200);
}

/// Checks that the token of `job` reads `input`, which printed "first", but not `other`.
fn check_reads(cluster: &Cluster, job: &str, input: &str, other: &str, has_failed: bool) {
    let token =
        until("the token", || Some(cluster.ok(&["logs", job])).filter(|it| it.ends_with('\n')));
    // A worker's token allows no reads, as a command without any token has none.
    let worker = add_token(cluster, "worker", &["--role", "worker"]);
    let raftq = |args: &[&str]| {
        command(raftq_binary(), &cluster.settings())
            .args(args)
            .envs([("RAFTQ_ADDRS", cluster.addr(1)), ("RAFTQ_JOB_ADDR", cluster.addr(1))])
            .envs([("RAFTQ_TOKEN", worker.as_str()), ("RAFTQ_JOB_TOKEN", token.trim())])
            .output()
            .unwrap()
    };
    for verb in ["result", "wait", "get", "show", "logs"] {
        let code = cluster.raftq(&[verb, input]).status.code().unwrap();
        assert!(!exits(code, &raftq(&[verb, input])).contains("hunter2"), "{verb}");
        exits(7, &raftq(&[verb, other]));
    }
    assert_contains(&exits(0, &raftq(&["logs", input])), "first");
    let caller = Caller::with("job", token.trim());
    let status = |path: String| {
        let get = || caller.http(cluster.addr(1), &format!("GET /api/v1/jobs/{path}"), "", "");
        until("a response", || get().ok().filter(|it| it.0 != 503)).0
    };
    for (route, expected) in
        [("/result", if has_failed { 409 } else { 200 }), ("/output", 200), ("", 403)]
    {
        assert_eq!(status(format!("{input}{route}")), expected, "{route}");
        assert_eq!(status(format!("{other}{route}")), 403, "{route}");
    }
}

fn job_on_a_command_worker_needs_only_its_job_token() {
    let cluster = Cluster::start_encrypted("job token worker", 1, &["--slots", "0"]);
    fs::set_permissions(cluster.dir(), fs::Permissions::from_mode(0o755)).unwrap();
    let program = cluster.dir().join("raftq").display().to_string();
    let copied = Command::new("cp").args([raftq_binary(), &program]).status();
    assert!(copied.unwrap().success());
    let _worker = Running::start(
        Command::new(&program)
            .args(["worker", "--commands", "--run-as", "nobody", "--addrs", &cluster.addrs()])
            .env("RAFTQ_CA", cluster.tls().join("ca.crt"))
            .env("RAFTQ_TOKEN", add_token(&cluster, "w", &["--role", "worker", "--commands"])),
    );
    let before = cluster.ok(&["submit", "--", "echo", "first"]).trim().to_owned();
    let script = format!(
        "id -un; raftq progress 40 && raftq inputs && raftq result {before}
         raftq list 2>/dev/null || echo $?"
    );
    let printed = cluster.ok(&["submit", "--wait", "--after", &before, "--", "sh", "-c", &script]);
    assert_eq!(printed, "nobody\nfirst\nfirst\n7\n");
}

fn callback_job_token_can_read_the_batch_members() {
    let cluster = Cluster::start("job token batch", 1, &["--run-as", "nobody"]);
    let id = |args: &[&str]| cluster.ok(args).trim().to_owned();
    let [(batch, member), (_, other)] = [(); 2].map(|()| {
        let batch = id(&["batch", "open", "--", "sh", "-c", PRINT_TOKEN]);
        let member = id(&["submit", "--in-batch", &batch, "--", "sh", "-c", "echo first #hunter2"]);
        (batch, member)
    });
    cluster.ok(&["batch", "close", &batch]);
    check_reads(&cluster, &batch, &member, &other, false);
}

fn job_token_can_read_array_elements() {
    let cluster = Cluster::start("job token array", 1, &["--run-as", "nobody"]);
    let id = |args: &[&str]| cluster.ok(args).trim().to_owned();
    let [(array, element), (other, other_element)] = [(); 2].map(|()| {
        let array = id(&["submit", "--array", "1", "--", "sh", "-c", "echo first #hunter2"]);
        let element = cluster.json(&["list", "--batch", &array])["id"].as_str().unwrap().to_owned();
        (array, element)
    });
    let plain = id(&["submit", "--after", &other, "--", "true"]);
    let job =
        id(&["submit", "--after", &format!("{array},{plain}"), "--", "sh", "-c", PRINT_TOKEN]);
    check_reads(&cluster, &job, &element, &other_element, false);
    let caller = Caller::with("job", cluster.ok(&["logs", &job]).trim());
    for (id, expected) in [(array, 200), (other, 403), (plain, 403)] {
        let request = format!("GET /api/v1/jobs/{id}/inputs");
        assert_eq!(caller.http(cluster.addr(1), &request, "", "").unwrap().0, expected);
    }
}

fn failure_handler_job_token_can_read_the_failed_job() {
    let cluster = Cluster::start("job token cron", 1, &["--run-as", "nobody"]);
    let other = cluster.ok(&["submit", "--payload", "x"]);
    let fail = "echo first; exit 1 #hunter2";
    cluster.ok(&[
        "cron",
        "add",
        "c",
        "@yearly",
        "--on-failure",
        PRINT_TOKEN,
        "--",
        "sh",
        "-c",
        fail,
    ]);
    cluster.ok(&["cron", "trigger", "c"]);
    let handler = until("the handler", || {
        let jobs = cluster.ok(&["list", "--json"]);
        let mut jobs = jobs.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        jobs.find(|job| job["failed_job"].is_string())
    });
    let [job, failed] = ["id", "failed_job"].map(|key| handler[key].as_str().unwrap());
    check_reads(&cluster, job, failed, other.trim(), true);
}

fn python_falls_back_to_the_job_token() {
    let cluster = Cluster::start("job token python", 1, &["--run-as", "nobody"]);
    let submit = |args: &[&str]| cluster.ok(&[&["submit"], args].concat()).trim().to_owned();
    let (before, other) = (submit(&["--", "echo", "first"]), submit(&["--", "true"]));
    let job = submit(&["--after", &before, "--", "sh", "-c", "echo $RAFTQ_JOB_TOKEN; sleep 60"]);
    let token = until("the command has printed its token", || {
        String::from_utf8(cluster.raftq(&["logs", &job]).stdout)
            .ok()
            .filter(|it| it.contains("rq_"))
    });
    // A worker's token allows no reads, as a command without any token has none.
    let worker = add_token(&cluster, "worker", &["--role", "worker"]);
    let get = |id: &str| {
        Command::new(python())
            .args([concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/raftq.py"), "get", id])
            .envs([("RAFTQ_ADDRS", cluster.addr(1)), ("RAFTQ_JOB_ADDR", cluster.addr(1))])
            .envs([("RAFTQ_TOKEN", worker.as_str()), ("RAFTQ_JOB_TOKEN", token.trim())])
            .env("XDG_CONFIG_HOME", cluster.settings())
            .output()
            .unwrap()
    };
    let (allowed, denied) = (get(&before), get(&other));
    assert!(String::from_utf8_lossy(&allowed.stdout).contains("completed"), "{allowed:?}");
    assert!(String::from_utf8_lossy(&denied.stderr).contains("a job token allows"), "{denied:?}");
}
