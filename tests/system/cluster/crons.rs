//! Crons on a real cluster: each slot becomes one job, while leaders are killed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::harness::{Cluster, until};

/// Not a whole number of seconds, so that the kills fall at different offsets within a slot.
const KILL_EVERY: Duration = Duration::from_millis(7_700);

/// Returns how long the cron runs. `RAFTQ_CRON_SECS` overrides the default.
fn length() -> Duration {
    let asked = std::env::var("RAFTQ_CRON_SECS").ok().and_then(|text| text.parse().ok());
    Duration::from_secs(asked.unwrap_or(20))
}

fn jobs(cluster: &Cluster, queue: &str) -> Vec<Value> {
    let text = cluster.ok(&["list", "--queue", queue, "--limit", "100000", "--json"]);
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the slot time of a cron's job, which is the prefix of the job's id.
fn slot(job: &Value) -> u64 {
    u64::from_str_radix(&job["id"].as_str().unwrap()[..12], 16).unwrap()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is no number"))
}

#[test]
fn each_scheduled_time_creates_one_job_while_leaders_are_killed() {
    let mut cluster = Cluster::start("crons", 3, &[]);
    cluster.ok(&["cron", "add", "beat", "* * * * * *", "--queue", "beats", "--", "true"]);
    let (start, mut kills, mut down) = (Instant::now(), 0, None);
    while start.elapsed() < length() {
        if start.elapsed() > KILL_EVERY * (kills + 1) - KILL_EVERY / 2 {
            let leader = cluster.leader();
            cluster.kill(leader);
            (kills, down) = (kills + 1, Some((leader, Instant::now())));
        }
        if let Some((node, _)) = down.take_if(|(_, at)| at.elapsed() > KILL_EVERY / 4) {
            cluster.spawn(node);
        }
        std::thread::park_timeout(Duration::from_millis(50));
    }
    if let Some((node, _)) = down {
        cluster.spawn(node);
    }
    cluster.wait_connected();
    cluster.ok(&["cron", "pause", "beat"]);
    let cron = cluster.json(&["cron", "show", "beat"]);
    let jobs = until("every job ended", || {
        let jobs = jobs(&cluster, "beats");
        jobs.iter().all(|job| job["status"] == "completed").then_some(jobs)
    });
    let slots: Vec<u64> = jobs.iter().map(slot).collect();
    println!("{kills} leaders killed, {} slots fired, {} jobs", number(&cron["fired"]), jobs.len());
    assert!(kills >= 2, "{kills} leaders were killed");
    assert_eq!(jobs.len() as u64, number(&cron["fired"]), "{cron}");
    assert_eq!(slots.iter().collect::<BTreeSet<_>>().len(), slots.len(), "a slot has two jobs");
    for pair in slots.windows(2) {
        assert_eq!(pair[1], pair[0] + 1000, "a slot between has no job");
    }
    assert_eq!(slots.last(), Some(&number(&cron["last_slot_ms"])));
    assert!(slots.len() as u64 >= length().as_secs() - 1, "{} slots", slots.len());
    assert_eq!((&cron["skipped"], &cron["last_error"]), (&0.into(), &Value::Null), "{cron}");
    // No job is early, and the longest delay is a leader election.
    let late = jobs.iter().map(|job| number(&job["created_ms"]) - slot(job)).max().unwrap();
    println!("the latest was {late} ms late");
    assert!(late < 10_000, "a slot became a job {late} ms late");
}

#[test]
fn crons_are_added_shown_triggered_and_removed() {
    let cluster = Cluster::start("cron verbs", 1, &[]);
    // On a leap day, the cron neither meets a clock change nor is likely to fire during the test.
    let add = ["cron", "add", "nightly", "30 2 29 2 *", "--tz", "Europe/Berlin", "--queue", "n"];
    let add = [&add[..], &["--retries", "2", "--json", "--", "echo", "hi"]].concat();
    let added = || serde_json::from_str::<Value>(&cluster.ok(&add)).unwrap();
    let (added, again) = (added(), added());
    assert_eq!(added["created"], true);
    // In winter, 02:30 in Berlin is 01:30 UTC.
    assert_eq!(number(&added["next_ms"]) % 86_400_000, 5_400_000, "{added}");
    assert_eq!((&again["created"], &again["next_ms"]), (&false.into(), &added["next_ms"]));
    let other = cluster.raftq(&["cron", "add", "nightly", "@daily", "--", "true"]);
    assert_eq!(other.status.code(), Some(1), "{}", String::from_utf8_lossy(&other.stderr));
    let zone =
        cluster.raftq(&["cron", "add", "x", "@daily", "--tz", "Europe/Atlantis", "--", "true"]);
    let told = String::from_utf8_lossy(&zone.stderr).into_owned();
    assert!(told.contains("unknown time zone `Europe/Atlantis`"), "{told}");
    let id = cluster.ok(&["cron", "trigger", "nightly"]);
    assert_eq!(cluster.raftq(&["wait", id.trim()]).status.code(), Some(0));
    assert_eq!(cluster.json(&["get", id.trim()])["output"], "hi\n");
    let shown = cluster.json(&["cron", "show", "nightly"]);
    assert_eq!((&shown["last_job"], &shown["fired"]), (&id.trim().into(), &0.into()), "{shown}");
    assert_eq!(shown["options"]["retries"], 2, "{shown}");
    assert!(cluster.ok(&["cron", "list"]).contains("Europe/Berlin"));
    assert_eq!(cluster.json(&["cron", "pause", "nightly"])["next_ms"], Value::Null);
    assert!(cluster.ok(&["cron", "list"]).contains("paused"));
    assert_eq!(cluster.json(&["cron", "resume", "nightly"])["next_ms"], added["next_ms"]);
    let text = cluster.text(1, "cron\n");
    assert!(text.contains("nightly") && text.ends_with("OK\n"), "{text}");
    let replaced =
        cluster.ok(&["cron", "add", "nightly", "0 22-6 L * *", "--replace", "--", "true"]);
    assert!(replaced.starts_with("nightly  replaced  next "), "{replaced}");
    cluster.ok(&["cron", "remove", "nightly"]);
    for verb in ["remove", "pause", "show", "trigger"] {
        let output = cluster.raftq(&["cron", verb, "nightly"]);
        assert_eq!(output.status.code(), Some(3), "{verb}");
    }
}

/// Pipes a crontab to `import` or `apply`. Returns the exit code and the action for each cron.
fn feed(cluster: &Cluster, args: &[&str], file: impl AsRef<[u8]>) -> String {
    let output = cluster
        .raftq_in(&[&["cron"], args, &["-", "--json", "--tz", "UTC"]].concat(), file.as_ref());
    let mut said = output.status.code().unwrap().to_string();
    for line in String::from_utf8(output.stdout).unwrap().lines() {
        let step: Value = serde_json::from_str(line).unwrap();
        let cron = step["cron"].as_str().map(|name| format!(" {name}")).unwrap_or_default();
        said += &format!(", {}{cron}", step["action"].as_str().unwrap());
    }
    said
}

#[test]
fn crontab_import_is_idempotent_across_encodings_and_runs_like_cron() {
    let cluster = Cluster::start("cron import", 1, &[]);
    let file = "WHO = \"J\u{fc}rgen\"\nHOME=/usr\n@annually root echo \"$WHO 5\\%\" $PWD; cat%a%b\n@reboot /x\n";
    assert_eq!(feed(&cluster, &["import"], file), "2, set, set, added echo, refused");
    let windows = format!("\u{feff}{}", file.replace('\n', "\r\n"));
    let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [windows.as_bytes(), &wide, file.trim().as_bytes()] {
        assert_eq!(feed(&cluster, &["import"], saved), "2, set, set, unchanged echo, refused");
    }
    assert_eq!(
        feed(&cluster, &["import"], file.replace("/usr", "/")),
        "2, set, set, refused, refused"
    );
    assert_eq!(feed(&cluster, &["import"], "@annually echo b\n"), "0, added echo-2");
    let id = cluster.ok(&["cron", "trigger", "echo"]);
    assert_eq!(cluster.json(&["wait", id.trim()])["output"], "J\u{fc}rgen 5% /usr\na\nb\n");
}

#[test]
fn apply_updates_edited_crons_and_removes_crons_only_on_request() {
    let cluster = Cluster::start("cron apply", 1, &[]);
    let apply = |flags: &[&str], file: &str| feed(&cluster, &[&["apply"], flags].concat(), file);
    cluster.ok(&["cron", "add", "tidy", "@yearly", "--", "true"]);
    let file = "@yearly ./dump a\n@yearly ./dump b\n@yearly cd /x && nice ./tidy.sh\n";
    let placed = ["--tag", "db", "--queue", "night", "--missed", "once"];
    assert_eq!(apply(&placed, file), "0, added dump, added dump-2, added tidy-2");
    assert_eq!(apply(&[], file), "0, unchanged dump, unchanged dump-2, unchanged tidy-2");
    cluster.ok(&["cron", "pause", "dump-2"]);
    let before = cluster.ok(&["cron", "list"]);
    for doubtful in [
        "",
        "# nothing\n",
        "@yearly ./other\n",
        "@daily /shop/dump c\n",
        "@yearly ./dump a\n@yearly ./du",
    ] {
        assert_eq!(apply(&[], doubtful), "2", "{doubtful}");
    }
    for wrong in ["@yaerly ./dump b\n", "# name: tidy\n@yearly ./b\n"] {
        assert_eq!(apply(&["--force"], &format!("@monthly ./dump a\n{wrong}")), "2, refused");
    }
    let edited = "@yearly ./tidy.sh -v\n@monthly ./dump b\n";
    let done = "0, replaced tidy-2, replaced dump-2, removed dump";
    assert_eq!(apply(&["--dry-run"], edited), done);
    assert_eq!(cluster.ok(&["cron", "list"]), before);
    assert_eq!(apply(&[], edited), done);
    assert_eq!(apply(&[], edited), "0, unchanged tidy-2, unchanged dump-2");
    let shown = cluster.json(&["cron", "show", "dump-2"]);
    assert!(shown["spec"] == "@monthly" && shown["paused_ms"].is_u64(), "{shown}");
    assert_eq!(
        apply(&["--source", "other"], "@monthly ./dump b\n"),
        "0, replaced dump-2",
        "a line has moved"
    );
    assert_eq!(apply(&["--force"], ""), "0, removed tidy-2");
    assert_eq!(apply(&["--force", "--all"], ""), "0, removed dump-2, removed tidy");
}
