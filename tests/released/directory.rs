//! Data directories and backups of earlier releases, each with one of everything, open intact
//! and reach the floor.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::node::{Node, PROBE_QUEUE};
use crate::support::harness::scratch;
use crate::support::released::{Release, check_each, release_dir, releases};

/// The list commands, and the key that identifies a row of each.
const LISTS: [(&str, &[&str], &str); 4] = [
    ("jobs", &["list", "--limit", "1000000"], "id"),
    ("queues", &["queue", "list"], "queue"),
    ("crons", &["cron", "list"], "name"),
    ("dead", &["dead", "list"], "id"),
];

/// The fields of a cron that change when it fires.
const CRON_VOLATILE_FIELDS: [&str; 6] =
    ["next_ms", "last_slot_ms", "last_job", "last_error", "fired", "skipped"];

/// The fields of a queue that change when a cron submits a job to it.
const QUEUE_VOLATILE_FIELDS: [&str; 3] = ["pending", "running", "completed"];

/// The rows of a list, by their key.
type Rows = BTreeMap<String, Value>;

/// The node on the unpacked directory.
struct World {
    release: Release,
    node: Node,
    /// The release's `counts.json`.
    counts: Value,
}

impl World {
    fn new(release: Release, name: &str) -> Self {
        let (record, dir) = (release_dir(release.commit), scratch(name));
        let mut tar = Command::new("tar");
        tar.arg("xzf").arg(record.join("directory.tar.gz")).arg("-C").arg(&dir);
        assert!(tar.status().expect("tar runs").success());
        let counts = serde_json::from_slice(&fs::read(record.join("counts.json")).unwrap());
        Self { release, node: Node::recorded(dir), counts: counts.unwrap() }
    }

    fn start(&mut self) {
        self.node.start();
        self.node.check_upgraded(self.release);
    }

    /// Compares everything that a client can read with the expected values.
    fn check(&self) {
        // Until 2036, when the first ten-year delays and ages expire, time changes only the crons.
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
        let expected = |name: &str| fs::read(self.node.path(&format!("expected/{name}.jsonl")));
        let crons = rows(&expected("crons").unwrap(), "name");
        let has_fired = |cron: &&Value| {
            cron["next_ms"].as_u64().is_some_and(|next_ms| u128::from(next_ms) <= now_ms)
        };
        let fired: Vec<&Value> = crons.values().filter(has_fired).collect();
        let names = |key: &str| -> BTreeSet<&str> {
            fired.iter().filter_map(|cron| cron[key].as_str()).collect()
        };
        let (fired, changed) = (names("name"), names("queue"));
        for (name, args, key) in LISTS {
            let output = self.node.raftq(&[args, &["--json"]].concat());
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            let (mut found, expected) =
                (rows(&output.stdout, key), rows(&expected(name).unwrap(), key));
            assert!(!expected.is_empty());
            for (id, mut row) in expected {
                let mut found = found.remove(&id).unwrap_or_else(|| panic!("{name}: no {id}"));
                let moved: &[&str] = match name {
                    "crons" if fired.contains(id.as_str()) => &CRON_VOLATILE_FIELDS,
                    "queues" if changed.contains(id.as_str()) => &QUEUE_VOLATILE_FIELDS,
                    _ => &[],
                };
                for key in moved {
                    (row[*key], found[*key]) = (Value::Null, Value::Null);
                }
                assert!(is_superset(&found, &row), "{name}: {found}\nwas {row}");
            }
            found.retain(|_, row| row["queue"] != PROBE_QUEUE);
            found.retain(|_, row| row["queue"].as_str().is_none_or(|it| !changed.contains(it)));
            assert!(found.is_empty(), "{name}: {found:?} were not there");
        }
    }

    /// Compares the tokens, and the payloads that stay on disk.
    fn check_tokens_and_large_payloads(&self) {
        let expected = |name: &str| {
            rows(&fs::read(self.node.path(&format!("expected/{name}.jsonl"))).unwrap(), "id")
        };
        let (tokens, jobs) = (expected("tokens"), expected("large"));
        assert_eq!(tokens.len(), self.counts["backup"]["tokens"]);
        assert_eq!(jobs.len(), self.counts["large_jobs"]);
        let found = rows(&self.node.stdout(&["token", "list", "--json"]), "id");
        assert!(found.keys().eq(tokens.keys()), "{found:?}");
        for (id, token) in &tokens {
            assert!(is_superset(&found[id], token), "{}\nwas {token}", found[id]);
        }
        for (id, job) in &jobs {
            let found = rows(&self.node.stdout(&["get", "--json", id]), "id");
            assert!(is_superset(&found[id], job), "job {id} has changed");
        }
    }

    /// Updates the expected lists after a restore, which fails the pending at-most-once jobs.
    fn expect_at_most_once_jobs_to_fail(&self) {
        let path = |name: &str| self.node.path(&format!("expected/{name}.jsonl"));
        let [mut jobs, mut dead, mut queues] =
            [("jobs", "id"), ("dead", "id"), ("queues", "queue")]
                .map(|(name, key)| rows(&fs::read(path(name)).unwrap(), key));
        for (id, job) in &mut jobs {
            if job["at_most_once"] != true || job["status"] != "pending" {
                continue;
            }
            job["status"] = "failed".into();
            job.as_object_mut().unwrap().retain(|key, _| key != "error" && key != "finished_ms");
            dead.insert(id.clone(), job.clone());
            let queue = queues.get_mut(job["queue"].as_str().unwrap()).unwrap();
            for (count, change) in [("pending", -1_i64), ("failed", 1)] {
                queue[count] = (queue[count].as_i64().unwrap() + change).into();
            }
        }
        for (name, rows) in [("jobs", jobs), ("dead", dead), ("queues", queues)] {
            let lines: Vec<String> = rows.values().map(Value::to_string).collect();
            fs::write(path(name), lines.join("\n")).unwrap();
        }
    }
}

fn rows(lines: &[u8], key: &str) -> Rows {
    let rows = std::str::from_utf8(lines).unwrap().lines();
    let rows = rows.map(|line| serde_json::from_str::<Value>(line).unwrap());
    rows.map(|row| (row[key].as_str().unwrap().to_owned(), row)).collect()
}

/// Returns whether a response contains everything in the recorded response. It may contain more.
fn is_superset(found: &Value, then: &Value) -> bool {
    match (found, then) {
        (Value::Object(found), Value::Object(then)) => then
            .iter()
            .all(|(key, then)| found.get(key).is_some_and(|found| is_superset(found, then))),
        (Value::Array(found), Value::Array(then)) => {
            found.len() == then.len()
                && found.iter().zip(then).all(|(found, then)| is_superset(found, then))
        }
        (found, then) => found == then,
    }
}

/// Reads all files below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

#[test]
fn directories_open_intact_across_restarts() {
    check_each(releases(), |release| {
        let mut world = World::new(release, "released directory");
        for _ in 0..2 {
            world.start();
            world.check();
            if release.has_backup() {
                world.check_tokens_and_large_payloads();
            }
            world.node.stop();
        }
    });
}

#[test]
fn backups_are_restored_intact() {
    check_each(releases().filter(Release::has_backup), |release| {
        let mut world = World::new(release, "released backup");
        let backup = world.node.path("backup");
        let summary = world.node.json(&["backup", "inspect", backup.to_str().unwrap()]);
        assert!(is_superset(&summary, &world.counts["backup"]), "{summary}");
        assert_eq!(summary["level"], release.level);
        world.node.restore(&backup);
        world.expect_at_most_once_jobs_to_fail();
        world.start();
        world.check();
        world.check_tokens_and_large_payloads();
        world.node.stop();
    });
}

#[test]
fn directories_pass_doctor_unchanged() {
    check_each(releases(), |release| {
        let world = World::new(release, "released and healthy");
        let data = world.node.path("data");
        let before = files(&data);
        let output = world.node.raftq(&["doctor", "--json", "--data", data.to_str().unwrap()]);
        let found: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(output.status.success() && found["healthy"] == true, "{found}");
        for key in ["first_index", "last_index"] {
            assert_eq!(found[key], world.counts[key].as_u64().unwrap(), "{key}");
        }
        assert!(files(&data) == before, "it has changed something");
    });
}

#[test]
fn response_comparison_allows_only_added_keys() {
    let then = serde_json::json!({"id": 1, "past": [{"attempt": 1}]});
    for (found, is_held) in [
        (serde_json::json!({"id": 1, "past": [{"attempt": 1, "new": 2}], "more": null}), true),
        (serde_json::json!({"id": 1, "past": []}), false),
        (serde_json::json!({"id": 1}), false),
        (serde_json::json!({"id": 2, "past": [{"attempt": 1}]}), false),
    ] {
        assert_eq!(is_superset(&found, &then), is_held, "{found}");
    }
}
