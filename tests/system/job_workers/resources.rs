//! Slots, resources, memory limits and usage, against real nodes.

use std::fs;

use async_std::task;
use futures::FutureExt;
use futures::channel::oneshot;
use raftq::{Client, Context, Job, Worker};
use serde_json::{Value, json};

use super::commands::{Process, cluster, result, worker_token, workers};
use crate::support::gate::{Gate, submit};
use crate::support::harness::{Cluster, until, write_executable};
use crate::support::http;

const PRINT_GRANT: &str = "echo $RAFTQ_SLOTS:$RAFTQ_RESOURCE_GPU:${CUDA_VISIBLE_DEVICES-unset}";

fn host(name: &str) -> Cluster {
    Cluster::start(name, 1, &["--slots", "4", "--resource", "gpu=a,b", "--resource", "mem=8GiB"])
}

fn until_status(cluster: &Cluster, id: &str, status: &str) -> Value {
    until(status, || Some(cluster.json(&["get", id])).filter(|job| job["status"] == status))
}

fn reasons(cluster: &Cluster, id: &str) -> String {
    cluster.ok(&["why", "--json", id])
}

/// Returns a shell command that takes this many MiB, and keeps them while `script` runs.
fn hold_memory(mib: u32, script: &str) -> String {
    // `dd` writes once it has filled its buffer, and then blocks on the pipe.
    let fill = format!("dd if=/dev/zero bs={mib}M count=1 iflag=fullblock 2>/dev/null");
    format!("{fill} | {{ head -c 1 >/dev/null; {script}; }}")
}

#[test]
fn command_receives_its_slot_count_and_devices() {
    let cluster = host("resources grant");
    let gate = Gate::new(&cluster, "gate");
    let first = submit(&cluster, &["--need", "gpu=1"], &gate.shell());
    assert_eq!(until_status(&cluster, &first, "running")["resources"], json!({"gpu": ["a"]}));
    assert_eq!(workers(&cluster)[0]["free"], json!({"gpu": ["b"], "mem": 8_u64 << 30}));
    assert!(cluster.ok(&["workers"]).contains("gpu=1/2"));
    assert!(http::get(cluster.addr(1), "/workers").text().contains("gpu=1/2"));

    let second = submit(&cluster, &["--slots", "2", "--need", "gpu=1"], PRINT_GRANT);
    assert_eq!(result(&cluster, &second), "2:b:b\n");
    let plain = submit(&cluster, &[], PRINT_GRANT);
    assert_eq!(result(&cluster, &plain), "1::\n", "other commands see no GPU");
}

#[test]
fn large_job_starts_before_later_small_ones() {
    let cluster = host("resources reservation");
    let (gate, order) = (Gate::new(&cluster, "gate"), cluster.dir().join("order"));
    let note = |word: &str| format!("echo {word} >> '{}'", order.display());
    let holder = submit(&cluster, &["--need", "gpu=1"], &gate.shell());
    until_status(&cluster, &holder, "running");
    let large = submit(&cluster, &["--need", "gpu=2"], &note("large"));
    let small = submit(&cluster, &["--need", "gpu=1"], &note("small"));
    result(&cluster, &submit(&cluster, &[], &note("plain")));
    let why = reasons(&cluster, &large);
    assert!(why.contains("resources_busy") && why.contains("has_reservation"), "{why}");
    let why = reasons(&cluster, &small);
    assert!(why.contains("worker_reserved") && why.contains(&large), "{why}");
    gate.open();
    result(&cluster, &small);
    assert_eq!(fs::read_to_string(order).unwrap(), "plain\nlarge\nsmall\n");
}

#[test]
fn cancelled_command_keeps_its_device_until_it_exits() {
    let cluster = host("resources cancel");
    let (gate, log) = (Gate::new(&cluster, "gate"), cluster.dir().join("log"));
    let note = |word: &str| format!("echo {word} >> '{}'", log.display());
    let script = format!("trap '' TERM; {}; {}; {}", note("in"), gate.shell(), note("out"));
    let stubborn = submit(&cluster, &["--need", "gpu=2", "--kill-after", "5m"], &script);
    until("the command has started", || log.exists().then_some(()));
    let next = submit(&cluster, &["--need", "gpu=1"], &note("next"));
    cluster.ok(&["cancel", &stubborn]);
    result(&cluster, &submit(&cluster, &[], "true"));
    assert!(reasons(&cluster, &next).contains("resources_busy"));
    gate.open();
    result(&cluster, &next);
    assert_eq!(fs::read_to_string(log).unwrap(), "in\nout\nnext\n");
}

#[test]
fn job_too_large_for_every_worker_warns_and_waits_for_a_larger_one() {
    let cluster = host("resources warning");
    let warning = |flags: &[&str]| {
        let output =
            cluster.raftq(&[&["submit"], flags, &["--", "sh", "-c", PRINT_GRANT]].concat());
        assert!(output.status.success());
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        (text(&output.stdout), text(&output.stderr))
    };
    assert_eq!(warning(&["--slots", "4", "--need", "gpu=2"]).1, "");
    assert!(warning(&["--need", "gpus=1"]).1.contains("`gpus` (only gpu, mem)"));
    assert!(warning(&["--slots", "5"]).1.contains("the largest has 4"));
    let (large, text) = warning(&["--need", "gpu=3"]);
    assert!(text.contains("the largest has gpu=2"), "{text}");
    assert!(reasons(&cluster, &large).contains("no_worker_large_enough"));
    let body = json!({"command": ["true"], "need": {"mem": "9GiB"}});
    let answer = http::call(cluster.addr(1), "POST", "jobs", &body).json();
    assert!(answer["warning"].as_str().unwrap().contains("mem=8GiB"), "{answer}");
    let batch = json!({"jobs": [{"command": ["true"], "slots": 2}, body]});
    let answer = http::call(cluster.addr(1), "POST", "jobs:batch", &batch).json();
    assert!(answer["warning"].as_str().unwrap().contains("mem=8GiB"), "{answer}");

    let args = ["worker", "--commands", "--name", "w", "--resource", "gpu=0,1,2"];
    let token = worker_token(&cluster, "w");
    let _worker = Process::start(&cluster, "w.log", &args, &[("RAFTQ_TOKEN", &token)]);
    assert_eq!(result(&cluster, &large), "1:0,1,2:0,1,2\n");
}

#[test]
fn invalid_slot_and_resource_requests_are_rejected() {
    let cluster = host("resources invalid");
    for (flag, value, expected) in [
        ("--slots", "0", "slots"),
        ("--need", "gpu", "NAME=AMOUNT"),
        ("--need", "mem=24", "add a unit"),
        ("--need", "GPU=1", "lowercase"),
    ] {
        let output = cluster.raftq(&["submit", flag, value, "--", "true"]);
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && text.contains(expected), "{value}: {text}");
    }
}

#[test]
fn batch_lines_and_crons_can_request_slots_and_resources() {
    let cluster = host("resources batch");
    let line = json!({"command": ["sh", "-c", PRINT_GRANT], "slots": 3, "need": {"gpu": 2}});
    let output = cluster.raftq_in(&["submit", "--batch", "-"], line.to_string().as_bytes());
    assert_eq!(result(&cluster, String::from_utf8_lossy(&output.stdout).trim()), "3:a,b:a,b\n");

    let file = cluster.dir().join("cron");
    let script = format!("{PRINT_GRANT} >> '{}'", file.display());
    let size = ["--slots", "2", "--need", "gpu=1"];
    let add = [&["cron", "add", "c", "@every 1s"][..], &size, &["--", "sh", "-c", &script]];
    cluster.ok(&add.concat());
    let text =
        until("the cron has run", || fs::read_to_string(&file).ok().filter(|it| !it.is_empty()));
    assert!(text.starts_with("2:a:a\n"), "{text}");
}

#[test]
fn handler_receives_its_assigned_devices() {
    let cluster = cluster("resources handler", 1);
    let client = Client::builder().seeds([cluster.addr(1)]).build().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let worker = Worker::new(&client).slots(4).devices("gpu", ["x", "y"]).resource("licence", 5);
    let worker = worker.queue_blocking("q", |job: Context, _| {
        Ok::<_, String>(format!("{} {}", job.slots(), job.resources()))
    });
    let running = task::spawn(worker.run(stopped.map(drop)));
    let job = Job::payload("q", "").slots(3).need("gpu", 1).need("licence", 2);
    let id = task::block_on(client.submit(job)).unwrap().id;
    assert_eq!(result(&cluster, &id.to_string()), "3 gpu=x licence=2");
    drop(stop);
    task::block_on(running).unwrap();
}

#[test]
fn only_the_command_that_exceeds_its_memory_fails() {
    let cluster = host("resources memory");
    let (gate, filled) = (Gate::new(&cluster, "gate"), cluster.dir().join("filled"));
    let script = format!("touch '{}'; {}", filled.display(), gate.shell());
    let good = submit(&cluster, &["--need", "mem=200MiB"], &hold_memory(100, &script));
    until("the first command holds its memory", || filled.exists().then_some(()));
    // Each process is below the limit, and their sum is not.
    let three = format!("for n in 1 2 3; do {} & done; wait", hold_memory(40, &gate.shell()));
    let leaking = submit(&cluster, &["--need", "mem=100MiB"], &three);
    let error = until_status(&cluster, &leaking, "failed")["error"].to_string();
    assert!(error.contains("out of memory") && error.contains("100MiB"), "{error}");
    assert_eq!(cluster.json(&["get", &good])["status"], "running");
    gate.open();
    let peak = until_status(&cluster, &good, "completed")["peak_memory_bytes"].as_u64().unwrap();
    // If no sample has seen the peak, it comes from the kernel's approximate counters.
    assert!(peak.abs_diff(100 << 20) < 5 << 20, "{peak}");
}

#[test]
fn each_attempt_records_its_cpu_time() {
    let cluster = host("resources usage");
    // The inner shell spins until it has used 50 ticks of 10 ms.
    let script = "sh -c 'until read s </proc/$$/stat; set -- $s; [ $((${14} + ${15})) -ge 50 ]; \
                  do :; done'; [ $RAFTQ_ATTEMPT = 2 ]";
    let id = submit(&cluster, &["--retries", "1", "--backoff", "10ms"], script);
    let job = until_status(&cluster, &id, "completed");
    for usage in [&job, &job["earlier_usage"][0]] {
        assert!((490..1000).contains(&usage["cpu_ms"].as_u64().unwrap()), "{job}");
    }
    assert!(cluster.ok(&["show", &id]).contains("CPU"));
    assert!(http::get(cluster.addr(1), &format!("/jobs/{id}")).text().contains("Attempt 1 used"));
}

const PRINT_GPUS: &str =
    "echo ${CUDA_VISIBLE_DEVICES-unset} ${CUDA_DEVICE_ORDER-unset} ${HIP_VISIBLE_DEVICES-unset}";

/// Starts the command worker `w`, and returns it with its entry in `workers`.
fn worker(cluster: &Cluster, flags: &[&str], env: &[(&str, &str)]) -> (Process, Value) {
    let args = [&["worker", "--commands", "--name", "w"], flags].concat();
    let process = Process::start(cluster, "w.log", &args, env);
    (process, until("the worker has registered", || workers(cluster).pop()))
}

#[test]
fn auto_resources_detect_slots_memory_and_gpus() {
    let cluster = cluster("resources auto", 1);
    let flags = ["--slots", "auto", "--resource", "mem=auto", "--resource", "gpu=auto"];
    let (_worker, entry) = worker(&cluster, &flags, &[("CUDA_VISIBLE_DEVICES", "2,3,-1,4")]);
    assert_eq!(entry["slots"], std::thread::available_parallelism().unwrap().get());
    assert_eq!(entry["resources"]["gpu"], json!(["2", "3"]));
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap();
    let total_kib: u64 = meminfo.split_whitespace().nth(1).unwrap().parse().unwrap();
    assert!(entry["resources"]["mem"].as_u64().unwrap() < total_kib << 10, "{entry}");

    let own = ["--env", "CUDA_DEVICE_ORDER=FASTEST_FIRST", "--env", "HIP_VISIBLE_DEVICES=0"];
    let granted = submit(&cluster, &[&["--need", "gpu=1"][..], &own].concat(), PRINT_GPUS);
    assert_eq!(result(&cluster, &granted), "2 PCI_BUS_ID unset\n");
    assert_eq!(result(&cluster, &submit(&cluster, &own, PRINT_GPUS)), "PCI_BUS_ID -1\n");
}

#[test]
fn gpu_detection_respects_cuda_visible_devices() {
    let cluster = cluster("resources no gpu", 1);
    let (process, entry) =
        worker(&cluster, &["--resource", "gpu=auto"], &[("CUDA_VISIBLE_DEVICES", "")]);
    assert_eq!(entry["resources"], Value::Null);
    process.wait_for("gpu=auto declares no GPU");
}

#[test]
fn gpu_detection_reports_a_failing_nvidia_smi() {
    let cluster = cluster("resources failing lister", 1);
    let script = "#!/bin/sh\necho Driver/library version mismatch; exit 18\n";
    write_executable(&cluster.dir().join("nvidia-smi"), script);
    let env = [("PATH", cluster.dir().to_str().unwrap())];
    worker(&cluster, &["--resource", "gpu=auto"], &env).0.wait_for("version mismatch");
}

#[test]
fn commands_use_only_the_gpus_visible_to_their_worker() {
    let cluster = cluster("resources confined", 1);
    let env = [("CUDA_VISIBLE_DEVICES", "2,3"), ("CUDA_DEVICE_ORDER", "FASTEST_FIRST")];
    let (process, _) = worker(&cluster, &["--resource", "memory=1G"], &env);
    assert_eq!(result(&cluster, &submit(&cluster, &[], PRINT_GPUS)), "2,3 FASTEST_FIRST unset\n");
    process.wait_for("name it mem");
}
