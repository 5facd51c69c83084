//! Command jobs on real nodes: their streams, long output, environment and options.

mod typed;

use std::fs::{self};
use std::process::{Child, Command, Stdio};

use raftq::client::blocking::Client;
use raftq::client::job::Job;
use raftq::jobs::job::{JobView, OUTPUT_BYTES_MAX, Status};
use raftq::jobs::options::STDIN_BYTES_MAX;
use serde_json::{Value, json};

use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, WAIT_TIMEOUT, until, write_executable};
use crate::support::http;
use crate::support::shell::{ExitAndOutput, exit_and_output, ok, shell};

/// Runs a script as a job, and waits for it.
fn run(cluster: &Cluster, flags: &[&str], script: &str) -> ExitAndOutput {
    exit_and_output(
        cluster.raftq(&[&["submit", "--wait"], flags, &["--", "sh", "-c", script]].concat()),
    )
}

/// Like `run`, but returns the job's id and the JSON of its record.
fn ended(cluster: &Cluster, script: &str) -> (String, Value) {
    let job: Value = serde_json::from_str(&run(cluster, &["--json"], script).1).unwrap();
    let id = job["id"].as_str().unwrap();
    (id.into(), cluster.json(&["get", id]))
}

fn run_with_library(cluster: &Cluster, job: Job) -> JobView {
    let client = Client::builder().seeds(cluster.addrs().split(',')).build().unwrap();
    let id = client.submit(job).unwrap().id;
    let job = client.wait(&[id], Some(WAIT_TIMEOUT)).unwrap().remove(0).unwrap();
    assert_eq!(client.partial_result(id).unwrap(), job.stdout());
    assert_eq!(client.result(id).ok(), (!job.is_stdout_cut()).then(|| job.stdout()));
    job
}

fn dir(cluster: &Cluster) -> String {
    cluster.dir().canonicalize().unwrap().display().to_string()
}

fn write_script(cluster: &Cluster, name: &str, text: &str) {
    write_executable(&cluster.dir().join(name), text);
}

/// A process that is killed on drop.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Restarts node 1 from a shell that first runs `before` in the cluster's directory.
fn restart_from_a_shell(cluster: &mut Cluster, before: &str, flags: &[&str]) -> KillOnDrop {
    cluster.stop(1);
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!(r#"{before}; exec "$0" "$@""#), raftq_binary()]);
    shell.args(cluster.node_command(1).get_args()).args(flags).current_dir(cluster.dir());
    let node = KillOnDrop(
        shell.env("XDG_CONFIG_HOME", cluster.settings()).stderr(Stdio::null()).spawn().unwrap(),
    );
    cluster.wait_connected();
    node
}

#[test]
fn results_separate_stdout_and_stderr_and_logs_interleave_them() {
    let cluster = Cluster::start("streams", 1, &[]);
    assert_eq!(run(&cluster, &[], "echo warning >&2; echo 1"), ok("1\n", "warning\n"));
    let script = "echo a; echo b > /dev/stderr; echo c > /dev/stdout";
    let (id, job) = ended(&cluster, script);
    assert_eq!((&job["output"], &job["stdout"]), (&json!("a\nb\nc\n"), &json!("a\nc\n")));
    assert_eq!(exit_and_output(cluster.raftq(&["result", &id])), ok("a\nc\n", ""));
    assert_eq!(cluster.ok(&["logs", &id]), "a\nb\nc\n");
    assert!(cluster.ok(&["get", &id]).ends_with("output:\n  a\n  b\n  c\n"));
    assert_eq!(
        http::get(cluster.addr(1), &format!("/api/v1/jobs/{id}")).json()["stdout"],
        "a\nc\n"
    );
    assert_eq!(
        shell(&cluster, &format!(r#"raftq submit --wait -- sh -c '{script}' 2>&1"#)),
        ok("a\nb\nc\n", "")
    );
    let lines = format!("{}\n", json!({"command": ["sh", "-c", script]})).repeat(2);
    let batch = cluster.raftq_in(&["submit", "--wait", "--batch", "-"], lines.as_bytes());
    assert_eq!(exit_and_output(batch), ok("a\nc\na\nc\n", "b\nb\n"));
    assert_eq!(run(&cluster, &[], "exec >&-; echo alone >&2"), ok("", "alone\n"));
}

#[test]
fn interleaved_stdout_and_stderr_stay_separate() {
    let cluster = Cluster::start("order", 1, &[]);
    let mut rng = fastrand::Rng::with_seed(12);
    for _ in 0..10 {
        let (mut script, mut results, mut errors) = (String::new(), String::new(), String::new());
        for number in 0..3000 {
            let is_error = rng.bool();
            script += &format!("echo {number} >&{};", 1 + u8::from(is_error));
            results.extend((!is_error).then(|| format!("{number}\n")));
            errors.extend(is_error.then(|| format!("{number}\n")));
        }
        let job = run_with_library(&cluster, Job::command(["sh", "-c", &script]));
        assert!(job.stdout() == results && job.stderr() == errors, "{job:?}");
    }
    let job = run_with_library(&cluster, Job::command(["sh", "-c", "seq 2000000; echo last >&2"]));
    assert!(job.output.ends_with(b"\n2000000\nlast\n"), "a flood is read before what follows it");
    // Like Node.js, this command exits instead of waiting when the pipe is full.
    let hasty = "dd if=/dev/zero bs=8 count=2000 oflag=nonblock status=none";
    assert_eq!(run_with_library(&cluster, Job::command(["sh", "-c", hasty])).output.len(), 16_000);
}

#[test]
fn binary_output_is_base64_in_json() {
    let cluster = Cluster::start("bytes", 1, &[]);
    let (id, job) = ended(&cluster, r"printf 'caf\351'; printf ! >&2");
    assert_eq!(
        (&job["output_base64"], &job["stdout_base64"]),
        (&json!("Y2Fm6SE="), &json!("Y2Fm6Q=="))
    );
    assert!(cluster.ok(&["logs", "--json", &id]).contains(r#""output_base64":"Y2Fm6SE=""#));
    assert_eq!(ended(&cluster, "echo café").1.get("output_base64"), None);
}

#[test]
fn long_output_keeps_its_beginning_and_its_end() {
    let cluster = Cluster::start("long", 1, &[]);
    let (id, _) = ended(&cluster, "seq 5000");
    let (_, stdout, _) = exit_and_output(cluster.raftq(&["result", "--partial", &id]));
    let numbers: Vec<u32> = stdout.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!((numbers[0], numbers[numbers.len() - 1]), (1, 5000));
    assert_eq!(numbers.windows(2).filter(|pair| pair[0] + 1 != pair[1]).count(), 1);
    assert!(stdout.len() > OUTPUT_BYTES_MAX - 100);
    let notice = format!("[raftq: {} bytes of stdout left out]\n", 23_893 - stdout.len());
    assert!(cluster.ok(&["logs", &id]).contains(&notice));

    let (id, job) = ended(&cluster, "seq 50000 >&2; echo 42; seq 50000 >&2");
    assert_eq!((&job["output_cut"], job.get("stdout_cut")), (&json!(true), None));
    assert_eq!(exit_and_output(cluster.raftq(&["result", &id])), ok("42\n", ""));
}

#[test]
fn progress_bars_and_colours_render_as_on_a_terminal() {
    let cluster = Cluster::start("terminal", 1, &[]);
    let (_, job) = ended(&cluster, r"echo settings; seq 99999 | tr '\n' '\r' >&2; echo done >&2");
    assert_eq!(job["output"], "settings\ndone\n");
    let (id, _) = ended(&cluster, r"printf '1\r2\r\n\033[31mred\033[0m\033[2J\n'");
    assert!(cluster.ok(&["get", &id]).ends_with("output:\n  2\n  red\n"));
    assert!(cluster.text(1, &format!("output {id}\n")).contains("\n2\nred\n"));
    assert_eq!(cluster.ok(&["result", &id]), "1\r2\r\n\x1b[31mred\x1b[0m\x1b[2J\n");
}

#[test]
fn environment_is_the_same_whoever_started_the_node() {
    let mut cluster = Cluster::start("clean", 1, &[]);
    let script = "pwd; env | grep -v ^RAFTQ_ | sort";
    let before = run(&cluster, &[], script);
    let _node = restart_from_a_shell(&mut cluster, "export GREETING=x HOME=/tmp PATH=/bin", &[]);
    assert_eq!(run(&cluster, &[], script), before);
    let env = cluster.ok(&["submit", "--wait", "--", "env"]);
    let names: Vec<_> = env.lines().map(|line| line.split_once('=').unwrap().0).collect();
    let documented = "HOME LANG LOGNAME PATH PWD PYTHONUNBUFFERED RAFTQ_ADDRS RAFTQ_ATTEMPT RAFTQ_FENCE RAFTQ_GUARD \
        RAFTQ_JOB_ID RAFTQ_QUEUE RAFTQ_SLOTS SHELL USER";
    assert_eq!(names.join(" "), documented);
    assert_eq!(run(&cluster, &[], r#"test . -ef "$HOME" && raftq progress 40"#).0, 0);
}

#[test]
fn node_flags_control_the_command_environment_and_directory() {
    let script = "pwd -P; echo $A,$B,$C";
    let chosen = ["--command-dir", "node1", "--command-env", "A", "--command-env", "C=node"];
    for (flags, expected) in
        [(&chosen[..], "/node1\na,,job\n"), (&["--inherit-env"], "\na,b,job\n")]
    {
        let mut cluster = Cluster::start("flags", 1, &[]);
        let _node = restart_from_a_shell(&mut cluster, "export A=a B=b C=c", flags);
        assert_eq!(run(&cluster, &["--env", "C=job"], script), ok(&(dir(&cluster) + expected), ""));
    }
}

#[test]
fn options_work_through_every_submit_interface() {
    let cluster = Cluster::start("options", 1, &[]);
    write_script(&cluster, "job", "#!/bin/sh\necho $A $B $(cat); exit 1\n");
    fs::write(cluster.dir().join("input"), "in").unwrap();
    let expected = "a b=c in\n";
    let flags = "--chdir . --env A --env B=b=c --ok-codes 0,1 --kill-after 1m";
    for line in [
        format!(r#"echo in | A=a raftq submit --wait {flags} --stdin - -- ./job"#),
        format!(r#"echo '{{"command":["./job"],"env":{{"A":"a"}}}}' | A=x raftq submit --wait {flags} --stdin input --batch -"#),
        r#"echo '{"command":["job"],"chdir":".","env":["A","B=b=c","PATH=/bin:."],"ok-codes":[1],"stdin-file":"input"}' |
            A=a raftq submit --wait --batch -"#.into(),
    ] {
        assert_eq!(shell(&cluster, &line), ok(expected, ""), "{line}");
    }
    let job = Job::command(["./job"]).chdir(dir(&cluster)).env("A", "a").env("B", "b=c");
    assert_eq!(run_with_library(&cluster, job.ok_codes([1]).stdin("in")).output, expected);

    assert_eq!(
        shell(&cluster, &format!(r#"A=a raftq cron add c @yearly {flags} --stdin input -- ./job"#))
            .0,
        0
    );
    let env = json!({"A": "a", "B": "b=c"});
    let shown = json!({"chdir": dir(&cluster), "env": env, "kill_after_ms": 60_000, "ok_codes": [0, 1], "stdin_bytes": 2});
    assert_eq!(cluster.json(&["cron", "show", "c"])["options"], shown);
    let asked = json!({"command": ["./job"], "chdir": dir(&cluster), "env": env, "ok-codes": "0,1", "stdin": "in"});
    let posted = http::call(cluster.addr(1), "POST", "jobs", &asked).json();
    for id in [&posted["id"], &cluster.json(&["cron", "trigger", "c"])["job"]] {
        let job = cluster.json(&["wait", id.as_str().unwrap()]);
        assert_eq!(
            (&job["stdout"], &job["exit_code"], &job["env"]),
            (&json!(expected), &json!(1), &env)
        );
    }
}

#[test]
fn out_of_range_options_are_rejected_with_a_hint() {
    let cluster = Cluster::start("bounds", 1, &[]);
    for (flags, remedy) in [
        ("--env NOT_SET_ANYWHERE -- true", "export it"),
        ("--env 'A B=1' -- true", "letters, digits"),
        ("--env RAFTQ_FENCE=1 -- true", "another name"),
        ("$(seq -f --env=V%g= 1025) -- true", "at most 1024"),
        ("--ok-codes 0,256 -- true", "0 to 255"),
        ("--kill-after 2h -- true", "at most 1h"),
        ("--chdir '' -- true", "the path must be"),
        ("--stdin /dev/zero -- true", "worker --exec"),
        ("--stdin missing -- true", "cannot read missing"),
        ("--stdin - --batch -", "specify a file"),
        ("--env A=1 --payload x", "are for commands"),
    ] {
        let (code, _, stderr) = shell(&cluster, &format!(r#"raftq submit {flags}"#));
        assert!(code == 2 && stderr.contains(remedy), "{flags}: {code} {stderr}");
    }
    // A caller cannot make a node read the node's own variables or files.
    for (key, value) in [("env", "PATH"), ("stdin-file", "Cargo.toml")] {
        let asked = json!({"command": ["true"], key: value});
        assert_eq!(http::call(cluster.addr(1), "POST", "jobs", &asked).status, 400);
    }
    let full = Job::command(["wc", "-c"]).stdin(vec![0; STDIN_BYTES_MAX]);
    assert_eq!(run_with_library(&cluster, full).output, "65536\n");
    assert_eq!(run(&cluster, &["--ok-codes", "0,1"], "exit 2").0, 8);
    assert_eq!(run(&cluster, &["--ok-codes", "1"], "true").0, 8);
    assert_eq!(run(&cluster, &["--ok-codes", "75"], "exit 75").0, 0);
}

#[test]
fn timed_out_command_can_clean_up_until_kill_after() {
    let cluster = Cluster::start("kill after", 1, &[]);
    let script = "trap 'sleep 6; echo tidy; exit' TERM; sleep 60 & wait";
    let (code, stdout, stderr) =
        run(&cluster, &["--job-timeout", "3s", "--kill-after", "25s"], script);
    assert_eq!((code, stdout.as_str()), (8, "tidy\n"), "{stderr}");
}

#[test]
fn cancelled_command_can_clean_up_until_kill_after() {
    let cluster = Cluster::start("cancel", 1, &[]);
    let script = "trap 'sleep 6; rm lock; exit' TERM; sleep 60 & touch lock; wait";
    let id = cluster.ok(&[
        "submit",
        "--chdir",
        &dir(&cluster),
        "--kill-after",
        "25s",
        "--",
        "sh",
        "-c",
        script,
    ]);
    let lock = cluster.dir().join("lock");
    until("it runs", || lock.exists().then_some(()));
    cluster.ok(&["cancel", id.trim()]);
    until("it has cleaned up", || (!lock.exists()).then_some(()));
}

#[test]
fn exec_program_inherits_the_worker_env_and_has_separate_stdout_and_stderr() {
    let cluster = Cluster::start("exec", 1, &["--slots", "0"]);
    write_script(&cluster, "job", "#!/bin/sh\necho $GREETING $(cat); echo warning >&2; exit 3\n");
    let mut worker = Command::new(raftq_binary());
    worker.args(["--addrs", &cluster.addrs(), "worker", "--queue", "q", "--exec", "./job"]);
    worker
        .env("GREETING", "hello")
        .env("RAFTQ_COMMAND_DIR", "/")
        .env("XDG_CONFIG_HOME", cluster.settings());
    let _worker =
        KillOnDrop(worker.current_dir(cluster.dir()).stderr(Stdio::null()).spawn().unwrap());
    let job = run_with_library(&cluster, Job::payload("q", "you").ok_codes([3]));
    assert_eq!(
        (job.status, job.stdout(), job.stderr()),
        (Status::Completed, "hello you\n".into(), "warning\n".into())
    );
}

#[test]
fn spawn_failure_reports_its_cause() {
    let cluster = Cluster::start("unstarted", 1, &[]);
    write_script(&cluster, "windows", "#!/bin/sh\r\ntrue\r\n");
    write_script(&cluster, "orphan", "#!/no/such/shell\n");
    write_script(&cluster, "bare", "true\n");
    for (flags, why) in [
        ("-- 'echo one && echo two'", "sh -c 'echo one && echo two'"),
        ("-- A=1 true", "env A=1"),
        ("--chdir . -- ./windows", "carriage return"),
        ("--chdir . -- ./orphan", "interpreter /no/such/shell"),
        ("--chdir . -- ./bare", "#!/bin/sh"),
        ("--chdir . -- ./missing", &format!("relative to {}", dir(&cluster))),
        ("--chdir /no/such/place -- true", "in the directory /no/such/place"),
        ("--env PATH=/no/bin -- true", "not found in PATH, which the job sets"),
    ] {
        let (code, _, stderr) = shell(&cluster, &format!(r#"raftq submit --wait {flags}"#));
        assert!(code == 8 && stderr.contains(why), "{flags}: {code} {stderr}");
    }
}

#[test]
fn command_inherits_original_limits_and_no_stray_descriptors() {
    let mut cluster = Cluster::start("limits", 1, &[]);
    let _node = restart_from_a_shell(&mut cluster, "ulimit -Sn 300; ulimit -Hn 1000", &[]);
    assert_eq!(run(&cluster, &[], "ulimit -Sn; ulimit -Hn"), ok("300\n1000\n", ""));
    assert_eq!(run(&cluster, &["--chdir", "/"], "sh -c 'ulimit -n'"), ok("300\n", ""));
    assert_eq!(run(&cluster, &[], "ulimit -Sn 900; ulimit -n"), ok("900\n", ""));
    let (_, open, _) = run(&cluster, &[], "ls -l /proc/self/fd");
    assert!(!open.contains("memfd:raftq") && !open.contains("eventpoll"), "{open}");
}

#[test]
fn interruptions_are_counted_reported_and_limited() {
    let mut cluster = Cluster::start("interrupted", 1, &["--grace", "2s"]);
    let submit = |flags: &[&str]| {
        let command = ["--", "sh", "-c", "sleep 1.2; echo begun; sleep 90"];
        cluster.ok(&[&["submit"], flags, &command].concat()).trim().to_owned()
    };
    let ids = [submit(&[]), submit(&["--interruptions", "1"]), submit(&["--interruptions", "0"])];
    for (times, running) in [(1, &ids[..]), (2, &ids[..2])] {
        until("they run", || {
            running.iter().all(|id| cluster.ok(&["logs", id]) == "begun\n").then_some(())
        });
        cluster.stop(1);
        cluster.spawn(1);
        cluster.wait_connected();
        until("it is counted", || {
            running
                .iter()
                .all(|id| cluster.json(&["get", id])["interrupted"] == times)
                .then_some(())
        });
    }
    let why = cluster.ok(&["why", &ids[0]]).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(why.contains("interrupted 2 times") && why.contains("before it can finish"), "{why}");
    let [endless, once, never] = ids.map(|id| cluster.json(&["get", &id]));
    assert_eq!(endless["attempt"], 1);
    let error = |it| format!("interrupted {it} interruption is allowed: its worker was stopped");
    assert_eq!(once["error"], error("2 times, but only 1"));
    assert_eq!(never["error"], error("once, but no"));
}
