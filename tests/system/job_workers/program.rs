//! `raftq worker --exec` and library workers against real nodes.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use async_std::task;
use futures::channel::oneshot;
use raftq::client::client::Client;
use raftq::client::job::Job;
use raftq::client::worker::Worker;
use raftq::client::worker::context::Abandoned;
use raftq::client::worker_protocol::StopReason;
use raftq::jobs::intake::Intake;
use raftq::types::WorkerId;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::binary::raftq_binary;
use crate::support::harness::{self, Cluster, until, write_executable};
use crate::support::repeat::repeat;

/// A `raftq worker` process, killed on drop.
struct Program {
    child: Child,
    log: PathBuf,
}

impl Program {
    fn start(cluster: &Cluster, log: &str, args: &[&str]) -> Self {
        let log = cluster.dir().join(log);
        let child = Command::new(raftq_binary())
            .arg("worker")
            .args(args)
            .env("RAFTQ_ADDRS", cluster.addrs())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .spawn()
            .unwrap();
        Self { child, log }
    }

    fn signal(&self, signal: &str) {
        let pid = self.child.id().to_string();
        assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
    }

    fn log_text(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits for the process to exit, and returns its exit code.
    fn ended(&mut self) -> Option<i32> {
        let child = &mut self.child;
        let status = until("the worker has ended", || child.try_wait().unwrap());
        status.code()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- worker\n{}", self.log_text());
        }
        if self.child.kill().is_ok() {
            self.child.wait().unwrap();
        }
    }
}

fn cluster(name: &str) -> Cluster {
    Cluster::start(name, 1, &["--slots", "0"])
}

fn submit(cluster: &Cluster, payload: &str, more: &[&str]) -> String {
    let args = [&["submit", "--queue", "q", "--payload", payload], more].concat();
    cluster.ok(&args).trim().to_owned()
}

fn status(cluster: &Cluster, id: &str) -> serde_json::Value {
    cluster.json(&["get", id])
}

fn until_status(cluster: &Cluster, id: &str, wanted: &str) -> serde_json::Value {
    until(wanted, || Some(status(cluster, id)).filter(|job| job["status"] == wanted))
}

/// Prefixes a script with a command that records its start for [`until_started`].
fn recording_start(cluster: &Cluster, script: &str) -> String {
    format!(": > '{}'/started-$RAFTQ_JOB_ID; {script}", cluster.dir().display())
}

/// Waits for the job's command. The cluster lists a job as running before its worker receives it.
fn until_started(cluster: &Cluster, id: &str) {
    let file = cluster.dir().join(format!("started-{id}"));
    until("the command has started", || file.exists().then_some(()));
}

/// Returns the worker's entry in `worker list`.
fn worker_of(cluster: &Cluster, name: &str) -> Option<serde_json::Value> {
    let lines = cluster.ok(&["worker", "list", "--json"]);
    let mut workers = lines.lines().map(|line| serde_json::from_str(line).unwrap());
    workers.find(|worker: &serde_json::Value| worker["id"] == name)
}

fn until_live(cluster: &Cluster, name: &str) {
    until("the worker is live", || worker_of(cluster, name).filter(|it| it["state"] == "live"));
}

const SCRIPT: &str = r#"
    payload=$(cat)
    case $payload in
        env) echo "$RAFTQ_JOB_ID $RAFTQ_QUEUE $RAFTQ_ATTEMPT $RAFTQ_FENCE $RAFTQ_ADDRS" ;;
        fail) echo sorry; exit 3 ;;
        later) [ "$RAFTQ_ATTEMPT" -ge 3 ] || exit 75; echo at last ;;
        large) cat /dev/null; printf %s "$payload" | wc -c ;;
        progress) raftq progress 40 'two of five' && while [ ! -e "$GO" ]; do sleep 0.05; done ;;
        slow) trap '' TERM; while :; do sleep 0.1; done ;;
        *) printf %s "$payload" | wc -c ;;
    esac
"#;

#[test]
fn command_gets_payload_and_env_and_its_exit_code_sets_the_job_status() {
    let cluster = cluster("worker exec");
    let args = ["--queue", "q", "--slots", "4", "--name", "w", "-v", "--exec", "sh", "-c", SCRIPT];
    let mut program = Program::start(&cluster, "w.log", &args);
    let first = submit(&cluster, "env", &[]);
    cluster.ok(&["wait", &first]);
    let job = status(&cluster, &first);
    let told = format!("{first} q 1 {} {}\n", job["fence"], cluster.addrs());
    assert_eq!(cluster.ok(&["result", &first]), told);
    assert_eq!((job["worker"].as_str(), job["exit_code"].as_i64()), (Some("w"), Some(0)));

    // A payload of the maximum size arrives complete on stdin.
    let large = cluster.dir().join("large");
    fs::write(&large, vec![b'x'; 1 << 20]).unwrap();
    let large = submit(&cluster, &format!("@{}", large.display()), &[]);
    cluster.ok(&["wait", &large]);
    assert_eq!(cluster.ok(&["result", &large]).trim(), "1048576");

    let failed = submit(&cluster, "fail", &[]);
    assert_eq!(cluster.raftq(&["wait", &failed]).status.code(), Some(8));
    assert_eq!(status(&cluster, &failed)["exit_code"], 3);
    assert_eq!(cluster.raftq(&["result", &failed]).status.code(), Some(8));

    // Exit code 75 requeues the job twice, although the job has no retries.
    let later = submit(&cluster, "later", &["--backoff", "50ms"]);
    cluster.ok(&["wait", &later]);
    let job = status(&cluster, &later);
    assert_eq!((job["attempt"].as_i64(), job["output"].as_str()), (Some(3), Some("at last\n")));

    // The guard kills a command that times out, and reports the reason.
    let slow = submit(&cluster, "slow", &["--job-timeout", "200ms"]);
    assert_eq!(cluster.raftq(&["wait", &slow]).status.code(), Some(8));
    assert_eq!(status(&cluster, &slow)["error"], "timed out after 200ms");

    program.signal("-TERM");
    assert_eq!(program.ended(), Some(0));
    let said = program.log_text();
    assert!(said.contains("serves q (slots: 4)"), "{said}");
    assert!(said.contains(&format!("job {failed} attempt 1: exited with code 3")), "{said}");
    assert!(said.contains("has ended: 4 jobs done") || said.contains("jobs done"), "{said}");
    let none = cluster.raftq(&["result", &submit(&cluster, "x", &[])]);
    assert_eq!(none.status.code(), Some(6), "it has not ended");
}

#[test]
fn missing_program_is_reported_and_costs_no_attempt() {
    let cluster = cluster("worker no program");
    let tool = cluster.dir().join("tool");
    let path = tool.to_str().unwrap();
    let worker = ["worker", "--queue", "q", "--exec"];
    for (program, why) in [(path, "there is no program"), ("no-such-tool", "in PATH")] {
        let output = cluster.raftq(&[&worker[..], &[program]].concat());
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{told}");
        assert!(told.contains(why), "{told}");
    }
    let install = || write_executable(&tool, "#!/bin/sh\necho new\n");
    install();
    let program =
        Program::start(&cluster, "w.log", &["--queue", "q", "--name", "w", "--exec", path]);
    until_live(&cluster, "w");
    fs::remove_file(&tool).unwrap();
    let job = submit(&cluster, "x", &["--backoff", "50ms"]);
    until("it is put off", || program.log_text().contains("will be retried later").then_some(()));
    install();
    cluster.ok(&["wait", &job]);
    assert_eq!(cluster.ok(&["result", &job]), "new\n");
}

#[test]
fn progress_is_shown_while_running_and_rejected_afterwards() {
    let cluster = cluster("worker progress");
    let go = cluster.dir().join("go");
    let script = format!("GO='{}'; {SCRIPT}", go.display());
    let args = ["--queue", "q", "--name", "w", "--exec", "sh", "-c", &script];
    let _program = Program::start(&cluster, "w.log", &args);
    let id = submit(&cluster, "progress", &[]);
    let job = until("progress", || {
        Some(status(&cluster, &id)).filter(|job| job["progress"]["percent"] == 40)
    });
    assert_eq!(
        (job["status"].as_str(), job["progress"]["note"].as_str()),
        (Some("running"), Some("two of five"))
    );
    for verb in ["get", "show"] {
        let text = cluster.ok(&[verb, &id]);
        assert!(text.contains("40 %, two of five (at 20"), "{verb}: {text}");
    }
    assert!(cluster.ok(&["list"]).contains("40 %"));
    fs::write(&go, "").unwrap();
    cluster.ok(&["wait", &id]);
    assert_eq!(status(&cluster, &id)["progress"]["percent"], 40, "kept after the end");

    let progress = |fence: &str| {
        Command::new(raftq_binary())
            .args(["progress", "99"])
            .env("RAFTQ_ADDRS", cluster.addrs())
            .env("RAFTQ_JOB_ID", &id)
            .env("RAFTQ_FENCE", fence)
            .output()
            .unwrap()
    };
    let late = progress(&job["fence"].to_string());
    assert_eq!(late.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&late.stderr).contains("STALE_FENCE"), "{late:?}");
    assert_eq!(progress("none").status.code(), Some(2));
    assert_eq!(cluster.raftq(&["progress", "40"]).status.code(), Some(2), "no job around it");
}

#[test]
fn quieted_worker_takes_no_new_jobs_and_a_drained_one_exits() {
    let cluster = cluster("worker drain");
    let go = cluster.dir().join("go");
    let script = format!("while [ ! -e '{}' ]; do sleep 0.05; done; echo done", go.display());
    let script = recording_start(&cluster, &script);
    let args = ["--queue", "q", "--name", "w", "--slots", "2", "--exec", "sh", "-c", &script];
    let mut program = Program::start(&cluster, "w.log", &args);
    until_live(&cluster, "w");
    let first = submit(&cluster, "1", &[]);
    until_started(&cluster, &first);

    cluster.ok(&["worker", "quiet", "w"]);
    let second = submit(&cluster, "2", &[]);
    assert_eq!(worker_of(&cluster, "w").unwrap()["intake"], "quiet");
    assert!(cluster.ok(&["workers"]).contains("live,quiet"));
    std::thread::park_timeout(Duration::from_millis(300));
    assert_eq!(status(&cluster, &second)["status"], "pending");
    cluster.ok(&["worker", "resume", "w"]);
    until_started(&cluster, &second);

    let drained = cluster.json(&["worker", "drain", "w"]);
    assert_eq!((drained["intake"].as_str(), drained["running"].as_i64()), (Some("drain"), Some(2)));
    let third = submit(&cluster, "3", &[]);
    std::thread::park_timeout(Duration::from_millis(1500));
    assert!(program.child.try_wait().unwrap().is_none(), "it has jobs to finish");
    fs::write(&go, "").unwrap();
    assert_eq!(program.ended(), Some(0));
    assert!(
        program.log_text().contains("is drained: 2 jobs done, 0 requeued"),
        "{}",
        program.log_text()
    );
    assert_eq!(cluster.ok(&["wait", &first, &second]).matches("completed").count(), 2);
    assert_eq!(status(&cluster, &third)["status"], "pending");
    assert_eq!(cluster.raftq(&["worker", "drain", "w"]).status.code(), Some(1), "it is gone");
    assert_eq!(cluster.raftq(&["worker", "quiet", "nobody"]).status.code(), Some(3));

    // A drain does not apply to the next process with the same name.
    let _again = Program::start(&cluster, "w2.log", &args);
    cluster.ok(&["wait", &third]);
}

#[test]
fn duplicate_worker_name_stops_the_first_worker() {
    let cluster = cluster("worker name");
    let args = ["--queue", "q", "--name", "w", "--exec", "sleep", "600"];
    let mut first = Program::start(&cluster, "first.log", &args);
    let id = submit(&cluster, "1", &[]);
    until_status(&cluster, &id, "running");
    let second = Program::start(&cluster, "second.log", &args);
    assert_eq!(first.ended(), Some(1));
    let said = first.log_text();
    assert!(said.contains("another worker named w has started"), "{said}");
    let job = until("its job is the second one's", || {
        Some(status(&cluster, &id)).filter(|job| job["attempt"] == 2 && job["status"] == "running")
    });
    // The job is not reassigned again.
    std::thread::park_timeout(Duration::from_millis(2500));
    assert_eq!(status(&cluster, &id)["fence"], job["fence"]);
    assert_eq!(worker_of(&cluster, "w").unwrap()["state"], "live");
    drop(second);
}

#[test]
fn second_signal_kills_the_worker_and_its_commands() {
    let cluster = cluster("worker signals");
    let script = recording_start(&cluster, "exec sleep 600");
    let args = ["--queue", "q", "--name", "w", "--grace", "10m", "--exec", "sh", "-c", &script];
    let mut program = Program::start(&cluster, "w.log", &args);
    until_started(&cluster, &submit(&cluster, "1", &[]));
    program.signal("-TERM");
    // If the worker stalls until the second signal, it counts both signals as one.
    std::thread::park_timeout(Duration::from_millis(2500));
    assert!(program.child.try_wait().unwrap().is_none(), "the job may end within the grace");
    program.signal("-TERM");
    assert_eq!(program.ended(), Some(143));
}

/// Returns the PID of the worker's guard, which is its only child.
fn guard_of(program: &Program) -> String {
    let threads = format!("/proc/{}/task", program.child.id());
    until("the guard", || {
        let of = |thread: fs::DirEntry| fs::read_to_string(thread.path().join("children")).ok();
        let children: String = fs::read_dir(&threads).unwrap().flatten().filter_map(of).collect();
        children.split_whitespace().next().map(str::to_owned)
    })
}

fn signal(pids: &[&str], signal: &str) {
    assert!(Command::new("kill").arg(signal).args(pids).status().unwrap().success());
}

/// Long enough for a worker's lease to expire.
const LEASE_EXPIRY: Duration = Duration::from_millis(3200);

#[test]
fn brief_guard_stall_costs_no_attempt() {
    let cluster = cluster("worker guard");
    let script = "[ \"$(cat)\" = quick ] || sleep 5; echo ran";
    let args = ["--queue", "q", "--name", "w", "--slots", "2", "--exec", "sh", "-c", script];
    let program = Program::start(&cluster, "w.log", &args);
    let begun = submit(&cluster, "slow", &[]);
    until_status(&cluster, &begun, "running");
    let guard = guard_of(&program);
    signal(&[&guard], "-STOP");
    let unbegun = submit(&cluster, "quick", &["--job-timeout", "3s"]);
    std::thread::park_timeout(LEASE_EXPIRY);
    signal(&[&guard], "-CONT");
    for id in [&begun, &unbegun] {
        cluster.ok(&["wait", id]);
        let job = status(&cluster, id);
        assert_eq!((job["attempt"].as_i64(), job["output"].as_str()), (Some(1), Some("ran\n")));
    }
    assert_eq!(guard_of(&program), guard, "it answered soon enough");
}

#[test]
fn guard_that_does_not_answer_is_replaced_and_its_jobs_run_again() {
    let cluster = cluster("worker still");
    let go = cluster.dir().join("go");
    let wait = recording_start(&cluster, "sleep 600");
    let script = format!("[ -e '{}' ] || {{ {wait}; }}; echo ran", go.display());
    let args = ["--queue", "q", "--name", "w", "--exec", "sh", "-c", &script];
    let program = Program::start(&cluster, "w.log", &args);
    let id = submit(&cluster, "x", &[]);
    until_started(&cluster, &id);
    let guard = guard_of(&program);
    signal(&[&guard], "-STOP");
    fs::write(&go, "").unwrap();
    cluster.ok(&["wait", &id]);
    assert_eq!(status(&cluster, &id)["attempt"], 1);
    assert_ne!(guard_of(&program), guard);
    assert!(program.log_text().contains("did not respond"), "{}", program.log_text());
}

#[test]
fn worker_with_a_data_directory_kills_leftovers_and_replaces_a_dead_guard() {
    let cluster = cluster("worker data");
    let [data, child] = ["data", "child"].map(|it| cluster.dir().join(it).display().to_string());
    let script = format!(
        "case $RAFTQ_ATTEMPT in 1) sleep 60 & echo $! > '{child}'; wait;; 2) kill -9 $PPID; sleep 60;; esac"
    );
    let args = ["--queue", "q", "--name", "w", "--data", &data, "--exec", "sh", "-c", &script];
    let mut first = Program::start(&cluster, "first.log", &args);
    let id = submit(&cluster, "x", &[]);
    let child =
        until("the child", || fs::read_to_string(&child).ok().filter(|it| it.ends_with('\n')));
    let is_alive =
        || fs::read(format!("/proc/{}/cmdline", child.trim())).is_ok_and(|it| !it.is_empty());
    let mut twin = Program::start(&cluster, "twin.log", &args);
    assert_eq!(twin.ended(), Some(1));
    assert!(twin.log_text().contains("is in use") && is_alive(), "{}", twin.log_text());

    first.signal("-STOP");
    signal(&[&guard_of(&first)], "-KILL");
    first.signal("-KILL");
    first.ended();
    let _second = Program::start(&cluster, "second.log", &args);
    assert_eq!(until_status(&cluster, &id, "completed")["attempt"], 3);
    assert!(!is_alive());
}

/// Writes to `overlap` if another instance is running at startup. With the payload `slow`, only
/// `SIGKILL` stops it.
const DETECT_OVERLAP: &str = r#"
    for pid in pid-*; do
        if [ -e "$pid" ] && kill -0 "${pid#pid-}" 2>/dev/null; then echo "$$ beside $pid" >> overlap; fi
    done
    : > pid-$$
    [ "$(cat)" = slow ] || exit 0
    trap '' TERM
    while :; do sleep 0.05; done
"#;

#[test]
fn slot_is_freed_only_when_its_command_exits() {
    let cluster = cluster("worker slots");
    let dir = cluster.dir().join("alone");
    fs::create_dir(&dir).unwrap();
    let script = format!("cd '{}' || exit; {DETECT_OVERLAP}", dir.display());
    let args = |name| ["--queue", "q", "--grace", "100ms", "--name", name, "--exec", "sh", "-c"];
    let start = |name| {
        Program::start(&cluster, &format!("{name}.log"), &[&args(name)[..], &[&script]].concat())
    };
    let begun = |count| {
        until("commands have begun", || {
            let names = fs::read_dir(&dir).unwrap().map(|it| it.unwrap().file_name());
            let pids = names.filter(|name| name.to_str().unwrap().starts_with("pid-"));
            (pids.count() == count).then_some(())
        });
    };
    let alone = || assert_eq!(fs::read_to_string(dir.join("overlap")).unwrap_or_default(), "");
    let mut first = start("first");
    let slow = submit(&cluster, "slow", &[]);
    begun(1);
    let next = submit(&cluster, "next", &[]);
    cluster.ok(&["cancel", &slow]);
    cluster.ok(&["wait", &next]);
    alone();

    // A stopping worker's command exits before another worker starts the same job.
    let given_back = submit(&cluster, "slow", &[]);
    begun(3);
    let _second = start("second");
    until_live(&cluster, "second");
    first.signal("-TERM");
    assert_eq!(first.ended(), Some(0));
    begun(4);
    alone();
    assert_eq!(status(&cluster, &given_back)["attempt"], 1);
}

/// A service manager that stops a unit signals all of its processes.
#[test]
fn commands_signalled_with_their_worker_are_released() {
    repeat("signal a worker and its commands together", 3, signal_worker_and_commands);
}

fn signal_worker_and_commands() -> Result<(), String> {
    let cluster = cluster("worker unit");
    let pids = cluster.dir().join("pids");
    fs::create_dir(&pids).unwrap();
    let script = format!(
        "case $(cat) in code) trap 'exit 143' TERM; esac; : > '{}'/$$; while :; do sleep 0.05; done",
        pids.display()
    );
    let args = ["--queue", "q", "--name", "w", "--slots", "3", "--exec", "sh", "-c", &script];
    let mut program = Program::start(&cluster, "w.log", &args);
    let running = |count| {
        until("commands run", || {
            let names = fs::read_dir(&pids).unwrap().map(|it| it.unwrap().file_name());
            let names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
            (names.len() == count).then_some(names)
        })
    };
    let alone = submit(&cluster, "x", &[]);
    signal(&[&running(1)[0]], "-TERM");
    assert_eq!(cluster.raftq(&["wait", &alone]).status.code(), Some(8));
    assert_eq!(status(&cluster, &alone)["error"], "killed by signal 15 (SIGTERM)");
    fs::remove_dir_all(&pids).unwrap();
    fs::create_dir(&pids).unwrap();

    let jobs = ["x", "code"].map(|payload| submit(&cluster, payload, &[]));
    let commands = running(2);
    let (guard, worker) = (guard_of(&program), program.child.id().to_string());
    let started = Instant::now();
    for pid in [&commands[0], &commands[1], &guard, &worker] {
        // The worker may already be stopping because of the guard's signal.
        kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::TERM).ok();
    }
    // After a command's death, the guard waits 250 ms for its own signal.
    let took = started.elapsed();
    if took >= Duration::from_millis(200) {
        return Err(format!("sending the signals took {took:?}"));
    }
    assert_eq!(program.ended(), Some(0));
    for id in &jobs {
        let job = status(&cluster, id);
        assert_eq!((job["status"].as_str(), job["attempt"].as_i64()), (Some("pending"), Some(1)));
    }
    Ok(())
}

fn client(cluster: &Cluster) -> Client {
    Client::builder().seeds(cluster.addrs().split(',').map(String::from)).build().unwrap()
}

/// Runs a library worker in the background until the returned sender is dropped.
fn run(worker: Worker) -> (oneshot::Sender<()>, task::JoinHandle<StopReason>) {
    let (stop, stopped) = oneshot::channel();
    let running = task::spawn(async move {
        let shutdown = async {
            let _told = stopped.await;
        };
        worker.run_until(shutdown).await.unwrap().reason
    });
    (stop, running)
}

#[test]
fn handler_can_detect_cancel_extend_its_timeout_and_return_output() {
    let cluster = cluster("worker library");
    let client = client(&cluster);
    let (said, heard) = channel();
    let worker = Worker::new(&client)
        .name("lib")
        .slots(4)
        .queue_blocking("cancel", move |context, _| {
            said.send("begun").unwrap();
            while !context.is_abandoned() {
                std::thread::park_timeout(Duration::from_millis(10));
            }
            let why = task::block_on(context.cancelled());
            assert_eq!((why, context.is_cancelled()), (Abandoned::Cancelled, true));
            said.send("cancelled").unwrap();
            Err::<&str, _>("nobody wants it")
        })
        .queue("extend", |context, payload| async move {
            if payload.as_ref() == b"more" {
                context.extend(Duration::from_secs(60));
            }
            context.progress(10, "begun");
            task::sleep(Duration::from_secs(6)).await;
            context.progress(100, "done");
            Ok::<_, String>(vec![0, 255, 7])
        })
        .queue("large", |_, _| async move { Ok::<_, String>(vec![1; (16 << 10) + 1]) });
    let (_stop, running) = run(worker);

    task::block_on(async {
        let cancelled = client.submit(Job::payload("cancel", "x")).await.unwrap().id;
        assert_eq!(heard.recv_timeout(harness::WAIT_TIMEOUT), Ok("begun"));
        client.cancel(&[cancelled]).await.unwrap()[0].as_ref().unwrap();
        let begun = Instant::now();
        assert_eq!(heard.recv_timeout(harness::WAIT_TIMEOUT), Ok("cancelled"));
        assert!(begun.elapsed() < Duration::from_secs(3), "{:?}", begun.elapsed());

        let timeout = Duration::from_secs(3);
        let job = |payload: &'static str| Job::payload("extend", payload).timeout(timeout);
        let more = client.submit(job("more")).await.unwrap().id;
        let less = client.submit(job("less")).await.unwrap().id;
        let large = client.submit(Job::payload("large", "x")).await.unwrap().id;
        let ended = client.wait(&[more, less, large], None).await.unwrap();
        let told: Vec<_> = ended.into_iter().map(Result::unwrap).collect();
        assert_eq!(client.result(more).await.unwrap().as_ref(), [0, 255, 7]);
        let progress = told[0].progress.as_ref().unwrap();
        assert_eq!((progress.percent, progress.note.as_str()), (100, "done"), "the last word");
        assert_eq!(told[1].error.as_deref(), Some("timed out after 3s"));
        assert!(told[2].error.as_ref().unwrap().starts_with("the result has 16385 bytes"));
        let none = client.result(less).await.unwrap_err();
        assert!(none.to_string().contains("has no result"), "{none}");

        let worker = WorkerId::new("lib").unwrap();
        assert_eq!(client.change_worker(worker, Intake::Drain).await.unwrap(), 0);
        assert_eq!(running.await, StopReason::Drained);
    });
}
