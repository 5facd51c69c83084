//! Waits, signals and merged saves of an HTTP worker, and how the pages and metrics show a wait.

use std::time::UNIX_EPOCH;

use raftq::{Code, Filter, State, Status};
use serde_json::{Value, json};

use super::heartbeats::Heartbeats;
use super::pages::{post, rows};
use crate::support::harness::{Cluster, until};
use crate::support::http::{call, get, leader_metrics, request};
use crate::support::probe::add_token;

const DAY_MS: u64 = 86_400_000;

/// A node with one HTTP worker.
pub(super) struct Rig {
    _heartbeats: Heartbeats,
    incarnation: Value,
    pub(super) cluster: Cluster,
}

impl Rig {
    pub(super) fn start(name: &str) -> Self {
        let cluster = Cluster::start(name, 1, &["--slots", "0"]);
        let worker = json!({"queues": ["q"], "slots": 2});
        let registered = call(cluster.addr(1), "POST", "workers/w:register", &worker).json();
        let incarnation = registered["incarnation"].clone();
        Self {
            _heartbeats: Heartbeats::start(cluster.addr(1), "w", &incarnation),
            incarnation,
            cluster,
        }
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> Value {
        let answer = call(self.cluster.addr(1), "POST", path, body);
        assert!(answer.status < 300, "{path}: {}", answer.text());
        answer.json()
    }

    pub(super) fn submit(&self) -> String {
        let job = json!({"queue": "q", "payload": "x", "retries": 1, "backoff": "0s"});
        self.post("jobs", &job)["id"].as_str().unwrap().into()
    }

    /// Waits until a job is assigned, and returns its fence.
    pub(super) fn reserve(&self, id: &str) -> Value {
        let body = json!({"incarnation": self.incarnation, "max": 2, "wait": "1s"});
        until("the job is assigned", || {
            let reserved = self.post("workers/w:reserve", &body);
            let job = reserved["jobs"].as_array()?.iter().find(|job| job["id"] == id)?;
            Some(job["fence"].clone())
        })
    }

    fn fail(&self, id: &str, fence: &Value) {
        let end = json!({"id": id, "fence": fence, "error": "boom", "stderr": "logged"});
        self.post("workers/w:report", &json!({"jobs": [end]}));
    }

    pub(super) fn wait_for(&self, id: &str, fence: &Value, name: &str, sleep: bool) -> Value {
        let wait = json!({"fence": fence, "name": name, "timeout_ms": DAY_MS, "sleep": sleep});
        self.post(&format!("jobs/{id}:wait-for"), &wait)
    }

    /// Returns a page that includes every acknowledged change.
    fn page(&self, path: &str) -> String {
        get(self.cluster.addr(1), "/api/v1/queues");
        get(self.cluster.addr(1), path).text()
    }
}

#[test]
fn suspended_job_is_not_shown_as_failed_after_an_earlier_failure() {
    let rig = Rig::start("web wait pages");
    let (addr, id) = (rig.cluster.addr(1), rig.submit());
    rig.fail(&id, &rig.reserve(&id));
    let job_page = format!("/jobs/{id}");
    let assert_badge = |label: &str| {
        for page in [rig.page(&job_page), rig.page("/jobs")] {
            assert!(page.contains(&format!(">{label}</span>")), "{page}");
            for wrong in ["badge retrying", "id=\"error\"", "failed attempt", "title=\"boom", "<u>"]
            {
                assert!(!page.contains(wrong), "{wrong} in {page}");
            }
        }
    };
    for (name, sleep, label) in [("<u>nap", true, "Sleeping"), ("<u>ok", false, "Waiting")] {
        let fence = rig.reserve(&id);
        assert_eq!(rig.wait_for(&id, &fence, name, sleep)["state"], "open");
        rig.fail(&id, &fence);
        assert_badge(label);
        let page = rig.page(&job_page);
        assert!(page.contains(r#"value="send""#) && !page.contains(r#"value="run-now""#), "{page}");
        assert!(rig.cluster.text(1, &format!("job {id}\n")).contains(name));
        rig.cluster.ok(&["queue", "pause", "q"]);
        let form = format!("do=send&id={id}&signal={name}&signal-value=<u>yes");
        assert_eq!(post(addr, &form).status, 303);
        assert_badge("Ready");
        rig.cluster.ok(&["queue", "resume", "q"]);
    }
    assert_eq!(rig.wait_for(&id, &rig.reserve(&id), "<u>ok", false)["value"], "<u>yes");
    assert!(rig.page(&job_page).contains("&lt;u&gt;yes"));
    assert_eq!(rig.page("/log").matches(">Retrying<").count(), 1);
    let metrics = leader_metrics(addr);
    assert!(metrics.contains("attempts_failed_total{queue=\"q\",task=\"\"} 1\n"), "{metrics}");
}

#[test]
fn queue_wait_metric_excludes_time_spent_sleeping() {
    let rig = Rig::start("web woken");
    let id = rig.submit();
    let fence = rig.reserve(&id);
    rig.cluster.ok(&["queue", "pause", "q"]);
    let sleep = json!({"fence": fence, "name": "nap", "timeout_ms": 2000, "sleep": true});
    let woke_ms = rig.post(&format!("jobs/{id}:wait-for"), &sleep)["until_ms"].as_u64().unwrap();
    rig.fail(&id, &fence);
    let seconds: u64 = until("the job has been ready for a second", || {
        let metrics = leader_metrics(rig.cluster.addr(1));
        let (_, rest) = metrics.split_once("raftq_queue_wait_seconds{queue=\"q\"} ")?;
        rest.lines().next()?.parse().ok().filter(|seconds| *seconds > 0)
    });
    assert!(woke_ms / 1000 + seconds <= UNIX_EPOCH.elapsed().unwrap().as_secs());
}

#[test]
fn signal_send_preserves_json_numbers_and_is_idempotent() {
    let rig = Rig::start("web send");
    let (addr, id) = (rig.cluster.addr(1), rig.submit());
    let send = |name: &str, value: &str| {
        let body = format!(r#"{{"value": {value}, "name": "{name}"}}"#);
        let path = format!("/api/v1/jobs/{id}:send");
        request(addr, "POST", &path, &["Content-Type: application/json"], &body)
    };
    let compact = r#"{"z":12345678901234567890123,"a \" b\\":1.10,"n":null}"#;
    assert_eq!(send("a", &compact.replace(':', " :\n")).json()["duplicate"], false);
    assert_eq!(send("a", compact).json()["duplicate"], true);
    assert_eq!(send("a", "1").status, 409);
    assert_eq!([send("", "1").status, send("b", "yes").status], [400, 400]);
    let sized = |bytes: usize| format!("\"{}\"", "x".repeat(bytes - 2));
    assert_eq!([16385, 16384].map(|bytes| send("b", &sized(bytes)).status), [400, 200]);
    rig.post(&format!("jobs/{id}:send"), &json!({"name": "c"}));

    let fence = rig.reserve(&id);
    assert_eq!(rig.wait_for(&id, &fence, "a", false)["value"], compact);
    assert_eq!(rig.wait_for(&id, &fence, "c", false)["value"], "null");
    let saved = get(addr, &format!("/api/v1/jobs/{id}/checkpoints")).json();
    let states = [0, 1, 2].map(|at| &saved["signals"][at]["state"]);
    assert_eq!(states, ["received", "unread", "received"]);
}

#[test]
fn batched_checkpoint_saves_share_log_entries_and_fail_independently() {
    let rig = Rig::start("web merged saves");
    let (addr, ids) = (rig.cluster.addr(1), [rig.submit(), rig.submit()]);
    let fences = ids.each_ref().map(|id| rig.reserve(id));
    let step = |at: usize| {
        let (id, fence) = (&ids[at % 2], &fences[at % 2]);
        json!({"id": id, "fence": fence, "kind": "step", "name": at.to_string()})
    };
    let mut saves: Vec<Value> = (0..1000).map(step).collect();
    saves[1]["fence"] = fences[0].clone();
    saves[2]["value"] = "x".repeat((1 << 20) + 1).into();
    saves[3]["id"] = "x".into();
    saves[4]["name"] = 7.into();
    saves[5]["kind"] = "cursor".into();
    saves[6]["typo"] = true.into();
    saves[7] = Value::Null;
    (saves[8]["kind"], saves[8]["version"]) = ("cursor".into(), 3.into());
    let index = || get(addr, "/api/v1/queues").json()["index"].as_u64().unwrap();
    let before = index();
    let response = rig.post("jobs:save-checkpoints", &json!({"checkpoints": saves}));
    assert!(index() - before < 993, "each of the valid saves took an entry");
    for at in 0..saves.len() {
        let result = &response["results"][at];
        match at {
            1 => assert_eq!(result["refusal"]["code"], "STALE_FENCE"),
            2..=7 => assert_eq!(result["refusal"]["code"], "INVALID_ARGUMENT", "{at}"),
            _ => assert_eq!(*result, json!({}), "{at}"),
        }
    }
    let saved =
        ids.each_ref().map(|id| get(addr, &format!("/api/v1/jobs/{id}/checkpoints")).json());
    assert_eq!(saved.map(|it| it["checkpoints"].as_array().unwrap().len()), [497, 496]);
    for count in [0, 1001] {
        let body = json!({"checkpoints": vec![step(0); count]});
        assert_eq!(call(addr, "POST", "jobs:save-checkpoints", &body).status, 400);
    }
}

#[test]
fn save_returns_its_position_only_on_request() {
    let rig = Rig::start("save positions");
    let (addr, id) = (rig.cluster.addr(1), rig.submit());
    let fence = rig.reserve(&id);
    let save = |path: &str, body: &Value| {
        let headers = ["Content-Type: application/json", "Prefer: raftq-position"];
        request(addr, "POST", &format!("/api/v1/{path}"), &headers, &body.to_string())
    };
    let (alone, first) = (format!("jobs/{id}:save-step"), json!({"fence": fence, "name": "first"}));
    assert_eq!(rig.post(&alone, &first), json!({}));
    let step = |name| json!({"id": id, "fence": fence, "kind": "step", "name": name});
    let names = ["a", "b", "first", "c"];
    let merged = save("jobs:save-checkpoints", &json!({"checkpoints": names.map(step)}));
    let listed = get(addr, &format!("/api/v1/jobs/{id}/checkpoints")).json();
    assert_eq!(merged.json(), json!({"results": [{}, {}, {}, {}]}));
    let positions = merged.header("raftq-positions").unwrap().split(',');
    let found = positions
        .map(|at| listed["checkpoints"][at.parse::<usize>().unwrap()]["name"].as_str().unwrap());
    assert_eq!(found.collect::<Vec<_>>(), names);
    let again = save(&alone, &first);
    assert_eq!((again.json(), again.header("raftq-positions")), (json!({}), Some("0")));
    assert_eq!(call(addr, "POST", &alone, &first).header("raftq-positions"), None);
    for (count, expected) in [(500, Some(",".repeat(499))), (501, None)] {
        let invalid = save("jobs:save-checkpoints", &json!({"checkpoints": vec![step(""); count]}));
        assert_eq!(invalid.header("raftq-positions"), expected.as_deref());
    }
}

#[test]
fn every_interface_lists_and_counts_only_the_jobs_in_a_wait() {
    let rig = Rig::start("waiting lists");
    let (cluster, addr) = (&rig.cluster, rig.cluster.addr(1));
    let waits = [
        json!({"name": "round-1", "signal": "approval"}),
        json!({"name": "payment"}),
        json!({"name": "nap", "sleep": true}),
    ];
    let [approval, payment, nap] = waits.map(|mut wait| {
        let id = rig.submit();
        (wait["fence"], wait["timeout_ms"]) = (rig.reserve(&id), json!(DAY_MS));
        rig.post(&format!("jobs/{id}:wait-for"), &wait);
        rig.fail(&id, &wait["fence"]);
        id
    });
    let later = cluster.ok(&["submit", "--in", "1h", "--", "true"]);
    for (filter, page, expected) in [
        ("status=waiting", "wait=signal", vec![(&*payment, "payment"), (&*approval, "approval")]),
        ("status=sleeping", "wait=sleep", vec![(&*nap, "nap")]),
        ("signal=approval", "signal=approval", vec![(&*approval, "approval")]),
        ("signal=round-1", "wait=sleep&signal=approval", vec![]),
    ] {
        let flag = format!("--{filter}");
        let lines = cluster.ok(&["list", "--newest", "--json", &flag]);
        let by_cli: Value =
            lines.lines().map(|it| serde_json::from_str::<Value>(it).unwrap()).collect();
        assert_eq!(get(addr, &format!("/api/v1/jobs?{filter}")).json()["jobs"], by_cli);
        let found =
            by_cli.as_array().unwrap().iter().map(|it| {
                (it["id"].as_str().unwrap(), it["waiting_for"]["name"].as_str().unwrap())
            });
        assert_eq!(found.collect::<Vec<_>>(), expected);
        assert_eq!(
            rows(addr, &format!("/jobs?{page}")),
            expected.iter().map(|it| it.0).collect::<Vec<_>>()
        );
        for table in [cluster.ok(&["list", &flag]), cluster.text(1, &format!("jobs {filter}\n"))] {
            assert_eq!(table.matches("pending").count(), expected.len(), "{table}");
            assert!(expected.iter().all(|(id, name)| table.contains(id) && table.contains(name)));
        }
    }
    assert_eq!(cluster.json(&["list", "--status", "waiting", "--after", &approval])["id"], payment);
    assert_eq!(rows(addr, "/jobs?status=scheduled"), [later.trim()]);
    assert_eq!(rows(addr, "/jobs?status=pending").len(), 4);
    assert!(leader_metrics(addr).contains("raftq_jobs_waiting{kind=\"signal\"} 2\n"));
    assert_eq!(cluster.text_value(1, "status", "jobs_sleeping").unwrap(), "1");
    assert!(
        cluster
            .ok(&["top", "--count", "1"])
            .contains("2 waiting for a signal or a child, 1 sleeping")
    );
    for invalid in ["signal=", "status=failed&signal=approval"] {
        assert_eq!(get(addr, &format!("/api/v1/jobs?{invalid}")).status, 400);
    }

    let moved = get(addr, "/jobs?status=waiting&queue=q");
    assert_eq!(moved.header("location"), Some("jobs?queue=q&wait=signal"));
    let entry = cluster.text_value(1, "status", "applied_index").unwrap();
    let cancel = |filter| post(addr, &format!("all=cancel&entry={entry}&filter={filter}"));
    assert!(cancel("status%3Dwaiting").text().contains("2 jobs"));
    assert!(cancel("wait%3Dsignal").text().contains("2 jobs"));
}

#[test]
fn forms_give_later_values_a_key_and_replace_a_wrong_one() {
    let rig = Rig::start("signal forms");
    let job = json!({"queue": "q", "payload": "{}", "meta": {"task": "chat"}});
    let (addr, id) =
        (rig.cluster.addr(1), rig.post("jobs", &job)["id"].as_str().unwrap().to_owned());
    let round = |name: &str| {
        let wait =
            json!({"fence": rig.reserve(&id), "name": name, "signal": "say", "timeout_ms": DAY_MS});
        rig.post(&format!("jobs/{id}:wait-for"), &wait)
    };
    let submit_form = |action: &str, value: &str| {
        let page = rig.page(&format!("/jobs/{id}"));
        assert!(page.contains(&format!("value=\"{action}\"")) && page.contains(" required>"));
        let field =
            |name| page.split_once(&format!("name=\"{name}\" value=\""))?.1.split('"').next();
        let (signal, key) = (field("signal").unwrap(), field("signal-key").unwrap_or_default());
        let form =
            format!("do={action}&id={id}&signal={signal}&signal-key={key}&signal-value={value}");
        assert_eq!(post(addr, &form).status, 303);
    };
    for (name, key) in [("first", Value::Null), ("second", json!("second"))] {
        assert_eq!(round(name)["state"], "open");
        rig.fail(&id, &rig.reserve(&id));
        submit_form("send", "1");
        assert_eq!((&round(name)["value"], &round(name)["key"]), (&json!("1"), &key));
    }
    rig.fail(&id, &rig.reserve(&id));
    for fields in ["signal-value=++", "signal-value=3&last-finish=0"] {
        let form = format!("do=replace-signal&id={id}&signal=second&signal-key=second&{fields}");
        assert!(post(addr, &form).status >= 400, "{fields}");
    }
    submit_form("replace-signal", "2");
    assert_eq!([&round("first")["value"], &round("second")["value"]], ["1", "2"]);
}

#[test]
fn progress_in_a_report_precedes_the_outcome_and_appears_once() {
    let rig = Rig::start("progress in report");
    for (last, expected) in [(50, 1), (100, 2)] {
        let id = rig.submit();
        let fence = rig.reserve(&id);
        rig.post(&format!("jobs/{id}:progress"), &json!({"fence": fence, "percent": 50}));
        let report = |percent| json!({"jobs": [{"id": id, "fence": fence, "progress": {"percent": percent}}]});
        assert_eq!(call(rig.cluster.addr(1), "POST", "workers/w:report", &report(101)).status, 400);
        rig.post("workers/w:report", &report(last));
        let limit = (3 + expected).to_string();
        let events =
            rig.cluster.ok(&["watch", "--from", "oldest", "--job", &id, "--limit", &limit]);
        assert_eq!(events.matches(" progress ").count(), expected, "{events}");
        assert!(events.lines().last().unwrap().contains("completed"), "{events}");
        assert_eq!(rig.cluster.json(&["get", &id])["progress"]["percent"], last);
    }
}

#[test]
fn form_answers_only_the_round_that_it_names() {
    let rig = Rig::start("stale forms");
    let job = json!({"queue": "q", "payload": "{}", "meta": {"task": "chat"}});
    let (addr, id) =
        (rig.cluster.addr(1), rig.post("jobs", &job)["id"].as_str().unwrap().to_owned());
    let round = |name: &str, timeout_ms: u64| {
        let fence = rig.reserve(&id);
        let wait = json!({"fence": fence, "name": name, "signal": "say", "timeout_ms": timeout_ms});
        rig.post(&format!("jobs/{id}:wait-for"), &wait)
    };
    let send = |fields: &str| post(addr, &format!("do=send&id={id}&signal=say&{fields}"));
    assert_eq!(round("missed", 0)["state"], "timed_out");
    assert_eq!(round("first", DAY_MS)["state"], "open");
    rig.fail(&id, &rig.reserve(&id));
    let page = rig.page(&format!("/jobs/{id}"));
    assert_eq!(page.matches(r#"name="signal-wait" value="first""#).count(), 2, "{page}");
    let typed = send("signal-wait=first&signal-value=yes");
    assert!(typed.status == 400 && !typed.text().contains("shell"), "{}", typed.text());
    // A program has answered, with the key that the next round's form has.
    rig.cluster.ok(&["send", &id, "say", "true", "--key", "second"]);
    assert_eq!(round("first", DAY_MS)["value"], "true");
    assert_eq!(round("second", DAY_MS)["state"], "open");
    for (wait, value, status) in
        [("missed", true, 409), ("first", false, 409), ("first", true, 303), ("third", true, 409)]
    {
        let answer = send(&format!("signal-wait={wait}&signal-value={value}"));
        assert_eq!(answer.status, status, "{wait} {value}: {}", answer.text());
    }
    assert_eq!(round("second", DAY_MS)["state"], "open");
    rig.fail(&id, &rig.reserve(&id));
    assert_eq!(send("signal-wait=second&signal-key=second&signal-value=false").status, 303);
    assert_eq!(round("second", DAY_MS)["value"], "false");

    // Without the field, the route queues a value for any later round.
    let statuses = [1, 1, 2].map(|it| send(&format!("signal-key=k&signal-value={it}")).status);
    assert_eq!(statuses, [303, 303, 409]);
    assert_eq!(round("third", DAY_MS)["value"], "1");
    assert_eq!(round("fourth", 0)["state"], "timed_out");
}

#[test]
fn parent_is_listed_as_waiting_but_not_as_an_approval() {
    let rig = Rig::start("waiting parent");
    let (cluster, addr, id) = (&rig.cluster, rig.cluster.addr(1), rig.submit());
    let fence = rig.reserve(&id);
    let child = rig.post("jobs", &json!({"queue": "other", "payload": "x", "parent": id}));
    let child = child["id"].as_str().unwrap();
    let wait = |fence: &Value| {
        let wait = json!({"fence": fence, "name": "label", "timeout_ms": DAY_MS, "child": child});
        rig.post(&format!("jobs/{id}:wait-for"), &wait)
    };
    assert_eq!(wait(&fence)["state"], "open");
    rig.fail(&id, &fence);
    cluster.ok(&["send", &id, "label", "1"]);
    let assert_parents = |count: u32| {
        let metrics = leader_metrics(addr);
        for (kind, count) in [("child", count), ("signal", 0), ("sleep", 0)] {
            let line = format!("raftq_jobs_waiting{{kind=\"{kind}\"}} {count}\n");
            assert!(metrics.contains(&line), "{line} in {metrics}");
        }
    };
    assert_parents(1);
    assert_eq!(cluster.json(&["list", "--status", "waiting"])["waiting_for"]["child"], child);
    assert_eq!(cluster.ok(&["list", "--signal", "label", "--json"]), "");
    for (job, other) in [(&*id, child), (child, &*id)] {
        assert!(["show", "why"].iter().all(|verb| cluster.ok(&[verb, job]).contains(other)));
        let page = rig.page(&format!("/jobs/{job}"));
        assert!(page.contains(&format!("jobs/{other}")) && !page.contains(r#"value="send""#));
    }
    cluster.ok(&["cancel", child]);
    assert_eq!(wait(&rig.reserve(&id))["child_status"], "cancelled");
    assert_parents(0);
}

/// Puts one job of the queue `q` into each state that divides `pending`.
fn job_in_each_pending_state(rig: &Rig) -> [(&'static str, String); 6] {
    let submit = |mut job: Value| -> String {
        (job["queue"], job["payload"]) = (json!("q"), json!("x"));
        rig.post("jobs", &job)["id"].as_str().unwrap().into()
    };
    let retrying = submit(json!({"retries": 1, "backoff": "1h"}));
    rig.fail(&retrying, &rig.reserve(&retrying));
    let [waiting, sleeping] = [false, true].map(|sleep| {
        let id = rig.submit();
        let fence = rig.reserve(&id);
        rig.wait_for(&id, &fence, "it", sleep);
        rig.fail(&id, &fence);
        id
    });
    rig.cluster.ok(&["queue", "pause", "q"]);
    let ready = rig.submit();
    [
        ("blocked", submit(json!({"after": [ready]}))),
        ("scheduled", submit(json!({"in": "1h"}))),
        ("ready", ready),
        ("retrying", retrying),
        ("waiting", waiting),
        ("sleeping", sleeping),
    ]
}

#[test]
fn every_interface_lists_the_states_of_pending_jobs() {
    let rig = Rig::start("web states");
    let (cluster, addr) = (&rig.cluster, rig.cluster.addr(1));
    let jobs = job_in_each_pending_state(&rig);
    let token = add_token(cluster, "ann", &["--role", "reader", "--queue", "q"]);
    let client = raftq::Client::builder().seeds([addr]).token(&token).build().unwrap();
    let client = raftq::blocking::Client::from(client);
    let bearer = format!("Authorization: Bearer {token}");
    let http =
        |query: String| request(addr, "GET", &format!("/api/v1/jobs?{query}"), &[&bearer], "");
    for (word, id) in &jobs {
        let filter = Filter { state: word.parse().ok(), ..Filter::default() };
        let of = |queue: &str| client.list(Filter { queue: queue.parse().ok(), ..filter.clone() });
        // The page redirects these two words to a parameter of its own.
        let page_query = match *word {
            "waiting" => "wait=signal".to_owned(),
            "sleeping" => "wait=sleep".to_owned(),
            _ => format!("status={word}"),
        };
        let answers = [
            cluster.ok(&["list", "--status", word]),
            cluster.text(1, &format!("jobs status={word}\n")),
            rig.page(&format!("/jobs?{page_query}")),
            http(format!("queue=q&status={word}")).text(),
            of("q").unwrap().0.iter().map(|job| job.id.to_string()).collect(),
        ];
        // A blocked job's options name its prerequisite.
        let is_named = |other: &str| *word == "blocked" && other == "ready";
        for answer in answers {
            let listed = jobs.iter().filter(|it| answer.contains(&it.1) && !is_named(it.0));
            assert_eq!(listed.map(|it| &it.1).collect::<Vec<_>>(), [id], "{word}: {answer}");
        }
        // A token for one queue must name that queue, even for the members of a batch.
        let members = Filter { batch: id.parse().ok(), ..filter.clone() };
        for denied in [of("other"), client.list(filter.clone()), client.list(members)] {
            assert_eq!(denied.unwrap_err().refusal().unwrap().code, Code::PermissionDenied);
        }
        for rest in ["", "&queue=other", &format!("&batch={id}")] {
            assert_eq!(http(format!("status={word}{rest}")).status, 403, "{word}{rest}");
        }
    }
    assert_eq!(http("queue=q&status=retrying&signal=it".into()).status, 400);
    assert_eq!(http("queue=q&status=late".into()).status, 400);
    let (status, state) = (Some(Status::Failed), Some(State::Ready));
    let contradiction = client.list(Filter { status, state, ..Filter::default() });
    assert!(matches!(contradiction, Err(raftq::Error::Invalid(_))), "{contradiction:?}");
}
