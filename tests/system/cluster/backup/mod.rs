//! Backups, restores and forced recoveries. The test names refer to these rules:
//!
//! | rule | guarantee |
//! |---|---|
//! | B1 | a backup is written to a private temporary file, verified, and then renamed |
//! | B2 | a restore requires an empty directory |
//! | B3 | ids and members are new; jobs, rules, crons, keys and tokens are kept |
//! | B4 | new fences are higher than every fence issued before |
//! | B5 | running jobs are requeued with the same attempt, and their workers are rejected |
//! | B6 | positions in the old log are rejected as too old |
//! | B7 | the clock resumes at the current time, and queues start paused |
//! | B8 | tokens that become valid again are listed |
//! | B9 | a backup from a newer version is rejected, and the error says so |
//! | M15 | after a forced recovery, old members are rejected and fences exceed all lost fences |

mod in_memory;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use raftq::client::blocking::Client;
use raftq::client::job::Job;
use raftq::storage::backup;
use raftq::types::JobId;
use serde_json::Value;

use crate::support::binary::raftq_binary;
use crate::support::harness::{Cluster, until};
use crate::support::local_auth::prove;

const NO_SLOTS: [&str; 2] = ["--slots", "0"];

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.dir().join(name).display().to_string()
}

fn names(dir: impl AsRef<Path>) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

#[track_caller]
fn assert_exit(output: &Output, code: i32, words: &str) {
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(code) && told.contains(words),
        "{}: {told}",
        output.status
    );
}

fn submit(cluster: &Cluster, words: &str) -> String {
    let words: Vec<_> = ["submit"].into_iter().chain(words.split(' ')).collect();
    cluster.ok(&words).trim().into()
}

fn client(addr: &str) -> Client {
    Client::builder().seeds([addr]).build().unwrap()
}

/// Runs a command job, and returns its id and fence.
fn run_job(cluster: &Cluster) -> (String, u64) {
    let id = submit(cluster, "-- printenv RAFTQ_FENCE");
    cluster.ok(&["wait", &id]);
    let fence = cluster.json(&["get", &id])["output"].as_str().unwrap().trim().parse().unwrap();
    (id, fence)
}

fn gauge(cluster: &Cluster, name: &str) -> u64 {
    let page = cluster.text(1, "GET /metrics HTTP/1.0\r\n\r\n");
    let name = format!("raftq_{name} ");
    page.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
}

/// The only node of a new cluster, listening at the address of an old node.
struct SingleNode(Child);

impl SingleNode {
    fn start(cluster: &Cluster, id: usize, data: &str) -> Self {
        let (addr, mut node) = (cluster.addr(id), Command::new(raftq_binary()));
        node.args(["node", "--id", &id.to_string(), "--listen", addr, "--data", data]);
        node.args(["--peers", &format!("{id}={addr}")]).stderr(Stdio::null());
        let alone = Self(node.spawn().unwrap());
        assert_eq!(cluster.leader(), id);
        alone
    }
}

impl Drop for SingleNode {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
fn b2_b3_b6_b8_restore_creates_a_new_cluster_with_all_acknowledged_jobs() {
    let mut cluster = Cluster::start("restore", 3, &[]);
    let [file, data] = ["backup", "restored"].map(|name| path(&cluster, name));
    let old_client = client(cluster.addr(2));
    let large = old_client.submit(Job::payload("mail", vec![7; 300_000])).unwrap().id;
    let large_before = old_client.get(large).unwrap();
    assert_exit(&cluster.raftq(&["submit", "--wait", "--", "false"]), 8, "");
    cluster.ok(&["queue", "limit", "mail", "3"]);
    cluster.ok(&["cron", "add", "tidy", "@every 100h", "--", "true"]);
    cluster.ok(&["token", "add", "alice"]);
    let unique = submit(&cluster, "--queue mail --unique key --payload x");
    let (saved, leader) = until("a backup without an election", || {
        let status = cluster.status()?;
        let saved = cluster.json(&["backup", "save", &file]);
        (cluster.status()?["term"] == status["term"]).then(|| (saved, status["leader"].clone()))
    });
    assert_ne!(saved["node"], leader, "a follower by preference");
    let lists = [&["list"][..], &["queue", "list"], &["cron", "list"], &["token", "list"]];
    let all = |cluster: &Cluster| lists.map(|words| cluster.ok(&[words, &["--json"]].concat()));
    let before = all(&cluster);
    let (late, old_fence) = run_job(&cluster);
    let inspected = cluster.json(&["backup", "inspect", &file]);
    assert_eq!(
        ["jobs", "failed", "crons", "tokens"].map(|key| inspected[key].clone()),
        [3, 1, 1, 1]
    );

    let addr = cluster.addr(2).to_owned();
    let restore = |data: &str| {
        cluster.raftq(&[
            "backup",
            "restore",
            &file,
            "--data",
            data,
            "--id",
            "2",
            "--advertise",
            &addr,
            "--paused=false",
        ])
    };
    assert_exit(&restore(&path(&cluster, "node2")), 1, "not empty");
    assert_exit(&restore(&data), 0, "alice");
    assert_exit(&restore(&data), 1, "not empty");
    cluster.ok(&["doctor", "--data", &data]);
    fs::remove_file(&file).unwrap();
    (1..=3).for_each(|id| cluster.kill(id));
    let _node = SingleNode::start(&cluster, 2, &data);

    let status = until("a status", || cluster.status());
    assert_ne!(status["cluster_id"], saved["cluster_id"]);
    assert_eq!(status["nodes"].as_array().unwrap().len(), 1);
    assert!(status["term"].as_u64() > inspected["term"].as_u64());
    assert_eq!(all(&cluster), before);
    assert_eq!(client(&addr).get(large).unwrap(), large_before);
    assert_eq!(submit(&cluster, "--queue mail --unique key --payload y"), unique);
    assert_exit(&cluster.raftq(&["get", &late]), 3, "");

    let old_index = saved["index"].to_string();
    let get = |path: String| cluster.text(2, &format!("GET {path} HTTP/1.0\r\n\r\n"));
    assert!(get(format!("/api/v1/events?after={old_index}.0")).starts_with("HTTP/1.0 410"));
    assert_exit(&cluster.raftq(&["list", "--at-index", &old_index]), 1, "");
    assert_exit(&cluster.raftq(&["list", "--min-index", &old_index]), 1, "predates a restore");
    cluster.ok(&["list", "--min-index", &status["commit_index"].to_string()]);

    let (job, fence) = run_job(&cluster);
    assert!(fence > old_fence.max(1 << 53));
    assert_eq!(cluster.json(&["get", &job])["fence"], fence.to_string(), "a string, and exact");
    assert!(get(format!("/jobs/{job}")).contains(&fence.to_string()));
}

#[test]
fn b7_restored_jobs_wait_for_the_printed_command() {
    let mut cluster = Cluster::start("paused", 1, &NO_SLOTS);
    let [file, data] = ["backup", "restored"].map(|name| path(&cluster, name));
    cluster.ok(&["queue", "pause", "held"]);
    let ids = ["a", "b", "held"].map(|queue| submit(&cluster, &format!("--queue {queue} -- true")));
    cluster.ok(&["backup", "save", &file]);
    cluster.kill(1);
    let restore = ["backup", "restore", &file, "--data", &data, "--advertise", cluster.addr(1)];
    let printed = String::from_utf8(cluster.raftq(&restore).stderr).unwrap();
    let _node = SingleNode::start(&cluster, 1, &data);
    run_job(&cluster);
    let status = |id: &String| cluster.json(&["get", id])["status"].clone();
    assert_eq!(ids.each_ref().map(status), ["pending"; 3]);

    let script = format!("raftq() {{ \"$0\" \"$@\"; }}; {}", printed.lines().last().unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).arg(raftq_binary()).env("RAFTQ_ADDRS", cluster.addr(1));
    assert!(shell.output().unwrap().status.success(), "{script}");
    cluster.ok(&["wait", &ids[0], &ids[1]]);
    assert_eq!(status(&ids[2]), "pending", "its queue was paused before the backup");
}

#[test]
fn b5_client_of_the_old_cluster_is_rejected() {
    let mut cluster = Cluster::start("old client", 1, &NO_SLOTS);
    let [file, data] = ["backup", "restored"].map(|name| path(&cluster, name));
    let job = submit(&cluster, "--queue mail --payload x").parse().unwrap();
    let old = client(cluster.addr(1));
    old.get(job).unwrap();
    cluster.ok(&["backup", "save", &file]);
    cluster.kill(1);
    cluster.ok(&["backup", "restore", &file, "--data", &data, "--advertise", cluster.addr(1)]);
    let _node = SingleNode::start(&cluster, 1, &data);
    let why = old.get(job).unwrap_err().to_string();
    assert!(why.contains("belongs to cluster"), "{why}");
}

#[test]
fn b1_only_a_complete_backup_replaces_the_file() {
    let cluster = Cluster::start("whole", 1, &NO_SLOTS);
    let file = path(&cluster, "backup");
    let partial = format!("{file}.partial");
    fs::write(&partial, "left by a crash").unwrap();
    cluster.ok(&["backup", "save", &file]);
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    let good = fs::read(&file).unwrap();

    // Imitate a node that crashes before it sends the last byte.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let cut = [b"HTTP/1.0 200 OK\r\n\r\n", &good[..good.len() - 1]].concat();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            stream.write_all(&cut).ok();
        }
    });
    let save = |to| cluster.raftq(&["backup", "save", to, "--addrs", &addr, "--timeout", "4s"]);
    assert_exit(&save(&file), 4, "truncated");
    assert_exit(&save("-"), 1, "incomplete");
    assert_eq!(fs::read(&file).unwrap(), good);
    assert!(!Path::new(&partial).exists());
    cluster.ok(&["backup", "save", &file, "--addrs", &format!("{addr},{}", cluster.addr(1))]);

    // The file on disk differs from the data that was received.
    let mut writing = backup::file::BackupFile::create(Path::new(&file)).unwrap();
    writing.write_all(&good).unwrap();
    assert_exit(&cluster.raftq(&["backup", "save", &file]), 1, "another process");
    fs::write(&partial, &good[..50]).unwrap();
    assert!(writing.finish().is_err());
    cluster.ok(&["backup", "inspect", &file]);
}

#[test]
fn save_needs_the_admin_role_and_works_over_tls_to_stdout() {
    let cluster = Cluster::start_encrypted("tls", 1, &NO_SLOTS);
    submit(&cluster, "--queue mail --payload x");
    let save_as = |role| {
        let mut save = Command::new(raftq_binary());
        save.args(["backup", "save", "-", "--json", "--addrs", cluster.addr(1)]);
        save.env("RAFTQ_TOKEN", cluster.ok(&["token", "add", role, "--role", role]));
        save.env("RAFTQ_CA", cluster.tls().join("ca.crt")).output().unwrap()
    };
    assert_exit(&save_as("reader"), 7, "requires the admin role");
    let saved = save_as("admin");
    assert_exit(&saved, 0, "verified");
    assert_eq!(backup::copy(&mut &*saved.stdout, &mut std::io::sink()).unwrap().head.jobs, 1);
}

#[test]
fn slow_backup_keeps_payloads_readable_after_log_compaction() {
    const JOBS: u8 = 24;
    let flags =
        ["--slots", "0", "--log-keep", "1MiB", "--segment", "4MiB", "--snapshot-at", "28MiB"];
    let cluster = Cluster::start("slow reader", 1, &flags);
    let client = client(cluster.addr(1));
    let submit = |n: u8| client.submit(Job::payload("mail", vec![n; 1 << 20])).unwrap().id;
    let ids: Vec<JobId> = (0..JOBS).map(submit).collect();
    let mut stream = BufReader::new(TcpStream::connect(cluster.addr(1)).unwrap());
    let _proof = prove(stream.get_ref());
    stream.get_mut().write_all(b"GET /api/v1/backup HTTP/1.0\r\n\r\n").unwrap();
    (&mut stream).lines().map(Result::unwrap).find(String::is_empty).unwrap();
    stream.fill_buf().unwrap();
    client.cancel(&ids).unwrap();
    client.purge(&ids).unwrap();
    let _more: Vec<JobId> = (0..6).map(submit).collect();
    let segment = cluster.data(1).join(raftq::storage::log::segment_name(6));
    until("the log is released", || (!segment.exists()).then_some(()));
    assert_eq!(backup::copy(&mut stream, &mut std::io::sink()).unwrap().head.jobs, u64::from(JOBS));
}

#[test]
fn scheduled_backups_keep_the_newest_and_count_only_successful_uploads() {
    let mut cluster = Cluster::start("timetable", 1, &NO_SLOTS);
    let [dir, remote] = ["backups", "remote"].map(|name| path(&cluster, name));
    fs::create_dir(&dir).unwrap();
    let foreign = Path::new(&dir).join("raftq-00000000-node1-20200101T000000Z-1.backup");
    fs::write(&foreign, "of another cluster").unwrap();
    let then = format!("cp \"$1\" '{remote}/'");
    let restart = |cluster: &mut Cluster, every| {
        cluster.kill(1);
        cluster.spawn_with(
            1,
            &[
                "--backup-dir",
                &dir,
                "--backup-every",
                every,
                "--backup-keep",
                "2",
                "--backup-then",
                &then,
            ],
        );
        cluster.leader();
    };
    let success = |cluster: &Cluster| gauge(cluster, "backup_last_success_seconds");
    restart(&mut cluster, "1s");
    until("no empty backup", || cluster.log(1).find("is a backup of another cluster"));
    assert_eq!(names(&dir).len(), 1);
    cluster.ok(&["queue", "pause", "mail"]);
    until("a failed upload", || cluster.log(1).find("--backup-then: exit status: 1"));
    assert_eq!((success(&cluster), gauge(&cluster, "backup_period_seconds")), (0, 1));
    fs::create_dir(&remote).unwrap();
    for jobs in 1..=2 {
        submit(&cluster, "--queue mail --payload x");
        until("an upload with the job", || {
            let mut newest = fs::File::open(Path::new(&remote).join(names(&remote).pop()?)).ok()?;
            backup::copy(&mut newest, &mut std::io::sink()).ok().filter(|it| it.head.jobs == jobs)
        });
    }
    let (uploaded, at) = (names(&remote), success(&cluster));
    let at = until("more periods", || Some(success(&cluster)).filter(|now| *now > at + 1));
    assert_eq!(names(&remote), uploaded, "nothing has changed");
    fs::remove_file(foreign).unwrap();
    let kept: Vec<_> = names(&dir).into_iter().filter(|name| !name.starts_with('.')).collect();
    assert_eq!(kept, uploaded[uploaded.len() - 2..]);
    restart(&mut cluster, "1h");
    until("the last success is remembered", || (success(&cluster) >= at).then_some(()));
    assert_eq!(names(&remote), uploaded, "a restart makes none due");
}

#[test]
fn m15_recovered_survivor_forms_a_cluster_that_old_members_cannot_join() {
    let mut cluster = Cluster::start("recover", 5, &NO_SLOTS);
    let [behind, best, third, file] =
        ["node1", "node2", "node3", "backup"].map(|it| path(&cluster, it));
    let old_id = until("a status", || cluster.status())["cluster_id"].as_str().unwrap().to_owned();
    cluster.ok(&["queue", "limit", "mail", "3"]);
    // A node that has served a backup has every acknowledged entry.
    cluster.ok(&["backup", "save", &file, "--addrs", cluster.addr(1)]);
    cluster.wait_durable(1);
    cluster.kill(1);
    let large = client(cluster.addr(2)).submit(Job::payload("mail", vec![7; 300_000])).unwrap().id;
    let before = client(cluster.addr(2)).get(large).unwrap();
    cluster.ok(&["backup", "save", &file, "--addrs", cluster.addr(2)]);
    let recover = ["recover", &behind, &best, "--confirm", &old_id];
    assert_exit(&cluster.raftq(&recover), 1, "in use");
    cluster.wait_durable(2);
    cluster.kill(2);
    // No survivor will have this entry.
    let lost = cluster.json(&["submit", "--queue", "mail", "--payload", "x"]);
    let lost_fences = (lost["index"].as_u64().unwrap() + 1) * 4096;
    (4..=5).for_each(|id| cluster.kill(id));
    assert_exit(&cluster.raftq(&["backup", "save", &file, "--timeout", "300ms"]), 4, "--stale");
    assert_eq!(cluster.json(&["backup", "save", &file, "--stale"])["is_stale"], true);
    assert_exit(&cluster.raftq(&recover), 1, "node 3 still responds");
    cluster.kill(3);

    let untouched = [names(&behind), names(&best)];
    assert_exit(&cluster.raftq(&["recover", &behind, &best, &third]), 1, "no recovery is needed");
    assert_exit(&cluster.raftq(&["recover", &best, "--confirm", &"1".repeat(32)]), 2, "not the id");
    assert_exit(&cluster.raftq(&["recover", &best]), 2, "Acknowledged jobs may be missing");
    let shown = cluster.ok(&["recover", &behind, &best, "--dry-run", "--json"]);
    let shown: Vec<Value> = shown.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
    assert_eq!([&shown[0]["node"], &shown[0]["jobs"], &shown[1]["jobs"]], [2, 1, 0]);
    assert_eq!([names(&behind), names(&best)], untouched);
    let typed = format!("{old_id}\n");
    assert_exit(
        &cluster.raftq_in(&["recover", &behind, &best], typed.as_bytes()),
        0,
        "new cluster",
    );
    assert_eq!(names(&behind), untouched[0]);
    cluster.ok(&["doctor", "--data", &format!("{best}/before-recovery-1")]);
    assert_exit(&cluster.raftq(&recover), 1, "already been recovered");
    assert_exit(&cluster.raftq(&["recover", &best]), 1, "no recovery is needed");

    let _node = SingleNode::start(&cluster, 2, &best);
    assert_eq!(client(cluster.addr(2)).get(large).unwrap(), before);
    assert!(cluster.ok(&["queue", "list"]).contains("paused"));
    cluster.ok(&["queue", "resume", "default"]);
    assert!(run_job(&cluster).1 > lost_fences.max(1 << 53));
    cluster.spawn(1);
    until("the old member is turned away", || cluster.log(1).find("cannot be merged"));
}
