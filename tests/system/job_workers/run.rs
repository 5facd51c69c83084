//! `raftq run` and `submit --here`, compared with running a command directly.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::commands::{Process, cluster, worker_token};
use crate::support::gate::{Gate, runner};
use crate::support::harness::{Cluster, path_with_raftq, until};

const ID: &str = "0123456789abcdef0123456789abcdef";

/// Lines for bash, in which `$R` is either empty or `raftq run --`.
const COMMANDS: [&str; 22] = [
    "$R true",
    "$R printf '%s|' '' 'a b' '$HOME' '{id}' --json 'é\n'",
    "$R sh -c 'echo out; echo err >&2; exit 3'",
    "$R sh -c 'exit 75'",
    "$R sh -c 'exit 255'",
    "$R seq 100000",
    "$R sh -c 'seq 100000 >&2; echo result'",
    "$R sh -c 'for n in $(seq 6000); do echo out $n; echo err $n >&2; done; exit 1'",
    "$R sh -c 'printf a; printf b >&2; sleep 0.5; printf c >&2; sleep 0.5; printf d'",
    "$R sh -c 'for n in $(seq 9000); do printf \"\\r%s of 9000\" $n >&2; done'",
    "$R sh -c 'head -c 300000 random; head -c 70000 random >&2'",
    "$R yes | head -1; exit ${PIPESTATUS[0]}",
    "exec $R sh -c 'echo last words; kill -KILL $$'",
    "exec $R sh -c 'kill -TERM $$'",
    "mkdir -p bin && ln -sf /bin/sh bin/own && PATH=$PWD/bin:$PATH $R own -c 'command -v own'",
    "$R sh -c 'pwd; ls'",
    "ln -sfn . link && cd link && $R sh -c pwd",
    "printf 'b\\na\\n' | $R sort",
    "head -c 65536 random | $R cksum",
    "$R cat",
    "for n in $(seq 300); do export V$n=$(printf %0200d $n); done; $R sh -c 'env | grep ^V | sort'",
    "module() { :; }; export -f module; TEXT=$'a=b\\n{c}' $R sh -c 'echo \"$TEXT\" $HOME $LANG'",
];

/// Returns the size of the longest output. `RAFTQ_TEST_RUN_MB=200` is the full size.
fn large_bytes() -> u64 {
    std::env::var("RAFTQ_TEST_RUN_MB").map_or(8, |text| text.parse().unwrap()) * 1_000_000
}

/// Returns the caller's directory, which has the file `random`.
fn home(cluster: &Cluster) -> PathBuf {
    let dir = cluster.dir().join("my files");
    if fs::create_dir(&dir).is_ok() {
        let mut random = fastrand::Rng::with_seed(1);
        let bytes: Vec<u8> = (0..1_000_000).map(|_| random.u8(..)).collect();
        fs::write(dir.join("random"), bytes).unwrap();
    }
    dir
}

/// A line of bash that runs with a small environment. It is killed on drop.
struct Shell {
    child: Child,
    outputs: [PathBuf; 2],
}

impl Shell {
    fn start(cluster: &Cluster, prefix: &str, line: &str) -> Self {
        let outputs = ["stdout", "stderr"].map(|name| cluster.dir().join(name));
        let child = Command::new("bash")
            .args(["-c", line])
            .current_dir(home(cluster))
            .env_clear()
            .envs([("R", prefix), ("PATH", path_with_raftq().as_str()), ("HOME", "/nowhere")])
            .env("RAFTQ_ADDRS", cluster.addrs())
            .env("XDG_CONFIG_HOME", cluster.settings())
            .stdin(Stdio::null())
            .stdout(File::create(&outputs[0]).unwrap())
            .stderr(File::create(&outputs[1]).unwrap())
            .spawn()
            .unwrap();
        Self { child, outputs }
    }

    /// Starts `raftq run` itself, for a job with the id [`ID`].
    fn run(cluster: &Cluster, options: &str, script: &str) -> Self {
        Self::start(cluster, script, &format!("exec raftq run --id {ID} {options} -- sh -c \"$R\""))
    }

    fn texts(&self) -> [String; 2] {
        self.outputs.each_ref().map(|path| fs::read_to_string(path).unwrap())
    }

    fn wait_for(&self, stdout: &str) {
        until(stdout, || (self.texts()[0] == stdout).then_some(()));
    }

    fn status(&mut self) -> ExitStatus {
        until("the shell has exited", || self.child.try_wait().unwrap())
    }

    /// Returns the exit code as a shell reports it.
    fn code(&mut self) -> i32 {
        let status = self.status();
        status.code().or(status.signal().map(|signal| 128 + signal)).unwrap()
    }

    fn end(mut self) -> (i32, [Vec<u8>; 2]) {
        (self.code(), self.outputs.each_ref().map(|path| fs::read(path).unwrap()))
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        if self.child.kill().is_ok() {
            self.child.wait().unwrap();
        }
    }
}

/// Runs a line, and returns its exit code, stdout and stderr.
pub(super) fn bash(cluster: &Cluster, line: &str) -> (i32, String, String) {
    let mut shell = Shell::start(cluster, "raftq run --", line);
    let (code, [stdout, stderr]) = (shell.code(), shell.texts());
    (code, stdout, stderr)
}

fn external_worker(cluster: &Cluster, name: &str) -> Process {
    let args = ["worker", "--commands", "--name", name];
    let (token, temporary) = (worker_token(cluster, name), cluster.dir().display().to_string());
    let env = [("RAFTQ_TOKEN", token.as_str()), ("TMPDIR", temporary.as_str())];
    Process::start(cluster, &format!("{name}.log"), &args, &env)
}

fn assert_same_as_direct(cluster: &Cluster) {
    for line in COMMANDS {
        let (direct_code, direct) = Shell::start(cluster, "", line).end();
        let (code, outputs) = Shell::start(cluster, "raftq run --", line).end();
        let stderr = String::from_utf8_lossy(&outputs[1]);
        assert!(
            code == direct_code && outputs == direct,
            "{line}: exit code {code}\n{stderr:.500}"
        );
    }
    until("the job with the closed pipe has ended", || {
        cluster.ok(&["list", "--status", "running", "--json"]).is_empty().then_some(())
    });
}

#[test]
fn commands_on_nodes_behave_as_if_run_directly() {
    let cluster = Cluster::start("run nodes", 3, &[]);
    // A slow election would outlast the default lease, and restart the command.
    cluster.ok(&["cluster", "limits", "--lease", "5m"]);
    assert_same_as_direct(&cluster);
}

#[test]
fn commands_on_a_separate_worker_behave_as_if_run_directly() {
    let cluster = cluster("run worker", 1);
    let _worker = external_worker(&cluster, "w");
    assert_same_as_direct(&cluster);
}

fn peak_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
fn large_binary_output_survives_a_leader_kill_in_bounded_memory() {
    let mut cluster = cluster("run large", 3);
    let _worker = external_worker(&cluster, "w");
    let (half, middle, end) =
        (large_bytes() / 2_000_000, Gate::new(&cluster, "middle"), Gate::new(&cluster, "end"));
    let print = format!("for n in $(seq {half}); do cat random; done; echo half >&2");
    let script = format!("{print}; {}; {print}; {}; exit 7", middle.shell(), end.shell());
    let mut run = Shell::run(&cluster, "--lease 1m", &script);
    let has_printed = |run: &Shell, millions: u64| {
        for count in 1..=millions {
            let length = || fs::metadata(&run.outputs[0]).unwrap().len();
            until("more output", || (length() >= count * 1_000_000).then_some(()));
        }
    };
    has_printed(&run, 1);
    let before_kib = peak_kib(run.child.id());
    has_printed(&run, half / 2);
    cluster.kill(cluster.leader());
    middle.open();
    has_printed(&run, 2 * half);
    let grown_kib = peak_kib(run.child.id()) - before_kib;
    assert!(grown_kib < 32 << 10, "{grown_kib} KiB");
    end.open();
    assert_eq!(run.code(), 7);
    assert_eq!(fs::read_to_string(&run.outputs[1]).unwrap(), "half\nhalf\n");
    let expected = fs::read(home(&cluster).join("random")).unwrap();
    let (mut printed, mut part) = (File::open(&run.outputs[0]).unwrap(), expected.clone());
    assert_eq!(printed.metadata().unwrap().len(), 2 * half * 1_000_000);
    for _ in 0..2 * half {
        printed.read_exact(&mut part).unwrap();
        assert!(part == expected);
    }
}

#[test]
fn exit_code_75_is_not_retried_when_retries_are_zero() {
    let cluster = Cluster::start("run no retries", 1, &[]);
    let (code, _, stderr) = bash(&cluster, "raftq run --retries 0 -- sh -c 'exit 75'");
    assert_eq!(code, 75, "{stderr}");
}

#[test]
fn run_exits_with_125_if_the_job_restarts_after_printing() {
    let mut cluster = Cluster::start("run restart", 3, &[]);
    let mut run = Shell::run(
        &cluster,
        "--lease 3s",
        "echo $RAFTQ_ATTEMPT; [ $RAFTQ_ATTEMPT = 2 ] || sleep 600",
    );
    run.wait_for("1\n");
    cluster.kill(runner(&cluster, ID, 1));
    let (code, [stdout, stderr]) = (run.code(), run.texts());
    assert_eq!((code, stdout.as_str()), (125, "1\n2\n"), "{stderr}");
    assert!(stderr.contains("has restarted"), "{stderr}");
}

#[test]
fn run_reports_retries_and_exits_125_if_they_repeat_stdout() {
    let cluster = Cluster::start("run retries", 1, &[]);
    let cursor = "raftq cursor n $RAFTQ_ATTEMPT";
    for (options, each_attempt, expected, stdout) in [
        ("", ":", 0, "done\n"),
        ("", "echo flaky >&2", 0, "done\n"),
        ("", cursor, 0, "done\n"),
        ("", "echo part", 125, "part\npart\npart\ndone\n"),
        ("--stdout f", "echo part; echo flaky >&2", 0, ""),
        ("--stdout f", "raftq step s -- echo part", 0, ""),
        ("--stdout f", "raftq step s --stream -- echo part; echo flaky >&2", 125, ""),
        ("--stdout f{attempt}", &format!("echo part; {cursor}"), 0, ""),
        ("--stderr f", &format!("echo flaky >&2; {cursor}"), 0, "done\n"),
        ("--stdout f", &format!("echo part; {cursor}"), 125, ""),
    ] {
        let script = format!("{each_attempt}; [ $RAFTQ_ATTEMPT = 3 ] && echo done");
        let line = format!("raftq run --retries 2 --backoff 0s {options} -- sh -c '{script}'");
        let (code, printed, stderr) = bash(&cluster, &line);
        let restarts = stderr.matches("has restarted").count();
        assert_eq!((code, printed.as_str(), restarts), (expected, stdout, 2), "{line}: {stderr}");
    }
    let failing = "raftq run --retries 1 --backoff 0s -- sh -c 'echo part; exit 3'";
    assert_eq!(bash(&cluster, failing).0, 3);
}

#[test]
fn run_defaults_to_a_lease_of_at_least_35_seconds() {
    let cluster = Cluster::start("run lease", 1, &[]);
    let lease_ms = |options: &str| {
        let line = format!("raftq run {options} -- sh -c 'raftq get --json $RAFTQ_JOB_ID'");
        let job: serde_json::Value = serde_json::from_str(&bash(&cluster, &line).1).unwrap();
        job["attempt_lease"]["lease_ms"].as_u64().unwrap()
    };
    let options = ["", "--kill-after 1h", "--lease 4s", "--at-most-once"];
    assert_eq!(options.map(lease_ms), [35_000, 60_000, 4000, 300_000]);
    for (default, expected) in [("3s", 35_000), ("10m", 600_000)] {
        cluster.ok(&["cluster", "limits", "--lease", default]);
        assert_eq!(lease_ms(""), expected);
    }
}

#[test]
fn run_and_submit_with_the_same_id_do_not_conflict_on_default_leases() {
    let cluster = Cluster::start("run identity", 1, &[]);
    let job = format!("--id {ID} --retries 1 -- echo once");
    let line = format!("raftq run {job} && raftq submit --here {job} && raftq run {job}");
    let (code, stdout, stderr) = bash(&cluster, &format!("{line} && :"));
    assert_eq!((code, stdout), (0, format!("once\n{ID}\nonce\n")), "{stderr}");
}

#[test]
fn worker_gpu_variables_override_inherited_but_not_explicit_ones() {
    let cluster = cluster("run gpus", 1);
    let start = |name: &str, flags: &[&str], env: &[(&str, &str)]| {
        let args = [&["worker", "--commands", "--name", name, "--tag", name], flags].concat();
        Process::start(&cluster, name, &args, env)
    };
    let _workers = [
        start("free", &[], &[("CUDA_DEVICE_ORDER", "PCI_BUS_ID")]),
        start("confined", &[], &[("CUDA_VISIBLE_DEVICES", "2,3")]),
        start("amd", &["--command-env", "ROCR_VISIBLE_DEVICES=1"], &[]),
        start("granting", &["--resource", "gpu=4,"], &[]),
    ];
    let caller = "CUDA_VISIBLE_DEVICES=0 ROCR_VISIBLE_DEVICES=7 CUDA_DEVICE_ORDER=FASTEST_FIRST";
    let script = "echo ${CUDA_VISIBLE_DEVICES-no}/${ROCR_VISIBLE_DEVICES-no}/\
                  ${CUDA_DEVICE_ORDER-no}$(env | grep INHERITED_[C]UDA)";
    for (options, expected) in [
        ("free", "0/7/FASTEST_FIRST"),
        ("confined", "2,3/no/no"),
        ("confined --env CUDA_VISIBLE_DEVICES", "0/no/no"),
        ("amd", "no/1/no"),
        ("granting", "/no/PCI_BUS_ID"),
        ("granting --need gpu=1", "4/no/PCI_BUS_ID"),
        ("granting --need gpu=1 --env ROCR_VISIBLE_DEVICES=7", "4/7/PCI_BUS_ID"),
    ] {
        let line = format!("{caller} raftq run --tag {options} -- sh -c '{script}'");
        let (_, stdout, stderr) = bash(&cluster, &line);
        assert_eq!(stdout.trim(), expected, "{options}: {stderr}");
    }
}

#[test]
fn interrupted_array_submit_resumes_despite_changed_session_variables() {
    let cluster = Cluster::start("run array resume", 1, &[]);
    fs::write(home(&cluster).join("queues"), "early\n".repeat(299) + "late\n").unwrap();
    let submit = |variables: &str, rest: &str| {
        let flags = format!("--id {ID} --tag absent --each-line queues --queue {{line}}");
        bash(&cluster, &format!("{variables} raftq submit {flags} {rest}"))
    };
    cluster.ok(&["queue", "drain", "late"]);
    assert_ne!(submit("SSH_TTY=/dev/pts/1", "--here --env A=1 -- true").0, 0);
    cluster.ok(&["queue", "resume", "late"]);
    for other in [
        "--here --env A=1 -- false",
        "--here --env A=2 -- true",
        "--here -- true",
        "--here --chdir / --env A=1 -- true",
        "--chdir . --env A=1 -- true",
    ] {
        let (code, _, stderr) = submit("SSH_TTY=/dev/pts/1", other);
        assert!(code == 1 && stderr.contains("different content"), "{other}: {stderr}");
    }
    let (code, _, stderr) = submit("SSH_TTY=/dev/pts/2 TMUX=x", "--here --env A=1 -- true");
    assert!(code == 0 && stderr.contains("values of SSH_TTY, TMUX"), "{stderr}");
    assert_eq!(cluster.json(&["get", ID])["members"]["submitted"], 300);
}

#[test]
fn run_in_a_read_loop_warns_that_it_consumes_stdin() {
    let cluster = Cluster::start("run loop", 1, &[]);
    let (_, _, stderr) = bash(&cluster, "seq 2 >list; while read n; do $R true; done <list");
    assert!(stderr.contains("add </dev/null"), "{stderr}");
    assert_eq!(bash(&cluster, "$R cat <list"), (0, "1\n2\n".into(), String::new()));
}

#[test]
fn signal_cancels_the_job_and_its_last_output_is_printed() {
    for signal in [Signal::INT, Signal::TERM] {
        let cluster = Cluster::start("run signal", 1, &[]);
        let script = "trap 'echo stopping; exit' TERM; (echo started; exec sleep 600) & wait";
        let mut run = Shell::run(&cluster, "--kill-after 1m", script);
        run.wait_for("started\n");
        kill_process(Pid::from_child(&run.child), signal).unwrap();
        assert_eq!(run.code(), 128 + signal.as_raw());
        assert_eq!(run.texts(), ["started\nstopping\n", ""]);
        assert_eq!(cluster.json(&["get", ID])["status"], "cancelled");
    }
}

#[test]
fn signal_ends_run_during_an_outage() {
    let cluster = Cluster::start("run outage", 1, &[]);
    let mut run = Shell::run(&cluster, "--timeout 1h --kill-after 1h", "echo started; sleep 600");
    run.wait_for("started\n");
    cluster.signal(1, "STOP");
    let status = until("run has exited", || {
        kill_process(Pid::from_child(&run.child), Signal::TERM).unwrap();
        run.child.try_wait().unwrap()
    });
    cluster.signal(1, "CONT");
    let [_, stderr] = run.texts();
    assert!(status.code() == Some(143) && stderr.contains(&format!("cancel {ID}")), "{stderr}");
}

#[test]
fn run_failures_have_specific_exit_codes_and_reasons() {
    let cluster = Cluster::start("run endings", 1, &["--output-keep", "0"]);
    for (line, expected, reason) in [
        ("$R no-such-program", 127, "cannot start"),
        ("$R ./random", 126, "cannot start"),
        ("raftq run --chdir /no/such/dir -- true", 125, "in the directory"),
        ("raftq run --job-timeout 100ms -- sleep 600", 124, "timed out"),
        ("raftq run --timeout 3s --tag none -- true", 124, "timed out"),
        ("$R sh -c 'raftq cancel $RAFTQ_JOB_ID; sleep 600'", 125, "was cancelled"),
        ("$R seq 100000", 125, "is incomplete"),
        ("$R echo >/dev/full", 125, "cannot write to stdout"),
        ("head -c 65537 random | $R cat", 2, "64 KiB"),
        (
            "mkfifo f; raftq run --job-timeout 1ms --kill-after 0s --stdout f -- true",
            124,
            "timed out",
        ),
        ("raftq run echo", 2, "after two dashes"),
    ] {
        let (code, _, stderr) = bash(&cluster, line);
        assert!(code == expected && stderr.contains(reason), "{line}: {code}: {stderr}");
    }
    assert_eq!(cluster.ok(&["list", "--status", "pending", "--json"]), "");
    let short = bash(&cluster, "$R sh -c 'echo a; sleep 0.5; echo b >&2'");
    assert_eq!(short, (0, "a\n".into(), "b\n".into()), "short output needs no file");
}

#[test]
fn env_variables_that_look_secret_are_omitted_with_a_warning() {
    let cluster = Cluster::start("run secrets", 1, &[]);
    let variables = "export MY_TOKEN=hunter2 DB=pg://me:hunter2@db API_KEY=given SORT_KEY={a}";
    let script = "echo ${MY_TOKEN-no} ${DB-no} $API_KEY $SORT_KEY ${PWD##*/}";
    for verb in [
        format!("run --env API_KEY -- sh -c '{script}'"),
        format!("submit --here --wait --env API_KEY -- sh -c '{script}'"),
        format!("submit --here --wait --env API_KEY --lines <<<'{script}'"),
    ] {
        let (code, stdout, stderr) = bash(&cluster, &format!("{variables}; raftq {verb}"));
        assert_eq!((code, stdout.as_str()), (0, "no no given {a} my files\n"), "{verb}: {stderr}");
        assert!(stderr.contains("MY_TOKEN") && stderr.contains("DB"), "{stderr}");
        assert!(!stderr.contains("API_KEY") && !stderr.contains("hunter2"), "{stderr}");
    }
    assert!(!cluster.ok(&["list", "--json"]).contains("hunter2"));
}
