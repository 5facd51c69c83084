//! The pages about workflows, tasks, steps and logs.

use std::io::Read;

use serde_json::{Value, json};

use super::heartbeats::Heartbeats;
use super::pages::{links, post, rows};
use crate::support::harness::{Cluster, path_with_raftq, until};
use crate::support::http::{self, call, get};
use crate::support::pages::{HOSTILE, http_query};

/// Submits the lines of a batch file, and returns their ids.
fn submit(cluster: &Cluster, jobs: impl IntoIterator<Item = Value>) -> Vec<String> {
    let lines: String = jobs.into_iter().map(|job| format!("{job}\n")).collect();
    let done = cluster.raftq_in(&["submit", "--batch", "-"], lines.as_bytes());
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap().lines().map(String::from).collect()
}

/// Returns a job of the queue `tasks`.
fn task(name: &str, payload: &str) -> Value {
    json!({"queue": "tasks", "payload": payload, "meta": {"task": name}})
}

/// Returns a task that receives the result of job `after`.
fn chained(name: &str, after: &str) -> Value {
    let meta = json!({"task": name, "task_input": "result"});
    json!({"queue": "tasks", "payload": "null", "meta": meta, "after": [after]})
}

/// Runs `count` attempts in the queue `tasks`. `report` returns the outcome for a payload.
fn work(cluster: &Cluster, count: usize, report: impl Fn(&str) -> Value) {
    let addr = cluster.addr(1);
    let start = call(addr, "POST", "workers/w:register", &json!({"queues": ["tasks"]})).json();
    let _heartbeats = Heartbeats::start(addr, "w", &start["incarnation"]);
    let reserve = json!({"incarnation": start["incarnation"], "wait": "5s"});
    for _ in 0..count {
        let job = until("a job is assigned", || {
            call(addr, "POST", "workers/w:reserve", &reserve).json()["jobs"].get(0).cloned()
        });
        let mut outcome = report(job["payload"].as_str().unwrap());
        (outcome["id"], outcome["fence"]) = (job["id"].clone(), job["fence"].clone());
        let answer = call(addr, "POST", "workers/w:report", &json!({"jobs": [outcome]}));
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
}

/// Returns the part of a page from `start` to the next `end`, without its tags.
fn text_between(page: &str, start: &str, end: &str) -> String {
    let (_, rest) = page.split_once(start).unwrap_or_else(|| panic!("no {start} in {page}"));
    let parts = rest.split(end).next().unwrap().split('<');
    let words =
        parts.filter_map(|part| part.split_once('>')).flat_map(|it| it.1.split_whitespace());
    words.collect::<Vec<_>>().join(" ")
}

fn section(cluster: &Cluster, page: &str, id: &str) -> String {
    text_between(&get(cluster.addr(1), page).text(), &format!("id=\"{id}\""), "</section>")
}

fn status(cluster: &Cluster, id: &str) -> Value {
    cluster.json(&["get", id])["status"].clone()
}

#[test]
fn failed_workflow_shows_its_cause_and_is_retried_or_cancelled_whole() {
    let cluster = Cluster::start("web workflow", 1, &[]);
    let addr = cluster.addr(1);
    let first = submit(&cluster, [task("fetch", "1")]).remove(0);
    let second = submit(&cluster, [chained("parse", &first)]).remove(0);
    let last = submit(&cluster, [chained("publish", &second)]).remove(0);
    work(&cluster, 1, |_| json!({"error": "no such address"}));
    until("the last job fails", || (status(&cluster, &last) == "failed").then_some(()));

    let (job, workflow) = (format!("/jobs/{last}"), format!("/workflows/{last}"));
    for page in [&job, &workflow] {
        assert!(section(&cluster, page, "cause").ends_with("fetch 1 no such address"), "{page}");
    }
    let page = get(addr, &job).text();
    assert_eq!(text_between(&page, "<h1", "</h1>"), "publish (result of the previous job)");
    assert!(!page.contains("id=\"body\"") && links(&job, &page).contains(&workflow));
    assert_eq!(rows(addr, &workflow), [&*first, &*second, &*last]);
    assert_eq!(rows(addr, &format!("{workflow}?depth=1-2&stage=parse&status=failed")), [&*second]);
    assert_eq!(get(addr, &format!("{workflow}?depth=x")).status, 400);
    assert!(section(&cluster, "/", "verdict").ends_with("tasks : no such address View failures"));

    // A copy would run without its input.
    assert!(!page.contains("Duplicate"));
    assert_eq!(get(addr, &format!("/jobs/new?like={last}")).status, 409);
    let copy = post(addr, r#"do=submit&kind=payload&options={"meta":{"task_input":"results"}}"#);
    assert!(copy.status == 400 && copy.text().contains("but no inputs"));

    // Retrying only the last job blocks it, and the overview says so.
    assert_eq!(post(addr, &format!("do=retry&id={last}")).status, 303);
    until("the overview reports the blocked job", || {
        section(&cluster, "/", "verdict").contains("input blocks 1 job, publish").then_some(())
    });
    assert!(section(&cluster, &job, "cause").ends_with("no such address"));

    let all = || [&first, &second, &last].map(|id| status(&cluster, id));
    assert!(post(addr, &format!("ask=retry-workflow&id={last}")).text().contains("Retry 2 jobs?"));
    assert_eq!(all(), ["failed", "failed", "pending"]);
    assert_eq!(post(addr, &format!("do=retry-workflow&id={last}")).status, 303);
    assert!(!all().iter().any(|status| status == "failed"));
    assert_eq!(post(addr, &format!("do=cancel-workflow&id={second}")).status, 303);
    assert_eq!(all(), ["cancelled"; 3]);
    until("nothing is left to cancel", || {
        (post(addr, &format!("ask=cancel-workflow&id={last}")).status == 400).then_some(())
    });

    let as_token = |flags: &[&str], method: &str, path: &str, form: &str| {
        let name = raftq::client::job::new_id().to_string();
        let token = cluster.ok(&[&["token", "add", &name, "--role"], flags].concat());
        http::request(
            addr,
            method,
            path,
            &[&format!("Authorization: Bearer {}", token.trim())],
            form,
        )
    };
    let read = as_token(&["reader"], "GET", &workflow, "");
    assert!(read.status == 200 && !read.text().contains("retry-workflow"));
    let limited = ["submitter", "--queue", "tasks"];
    for page in [&*workflow, "/tasks"] {
        assert_eq!(as_token(&limited, "GET", page, "").status, 403);
    }
    for (flags, field) in [(&["reader"][..], "do"), (&limited, "do"), (&limited, "ask")] {
        let form = format!("{field}=retry-workflow&id={last}");
        assert_eq!(as_token(flags, "POST", "/do", &form).status, 403, "{flags:?}");
    }
    assert_eq!(
        as_token(&["submitter"], "POST", "/do", &format!("do=retry-workflow&id={last}")).status,
        303
    );
}

#[test]
fn large_workflow_page_stays_small_and_links_to_its_collapsed_stages() {
    let cluster = Cluster::start("web deep", 1, &[]);
    let id = |number: usize| format!("{number:032x}");
    // Jobs 1 to 10,000 are a chain, and 100 different tasks wait for its first job.
    let job = |n: usize| {
        let (name, after) =
            if n > 10_000 { (format!("side-{n}"), 1) } else { ("link".into(), n - 1) };
        let mut job = task(&name, "x");
        (job["id"], job["after"]) = (json!(id(n)), json!((after > 0).then(|| id(after))));
        job
    };
    // On a loaded host, one command for all jobs could exceed the harness's deadline.
    for first in (1..=10_100).step_by(1010) {
        submit(&cluster, (first..first + 1010).map(job));
    }
    let path = format!("/workflows/{}", id(5000));
    let page = get(cluster.addr(1), &path).text();
    assert!(page.len() < 50_000, "{} bytes", page.len());
    for merged in ["98 more stages", "4,996 more stages", "4,997 more stages"] {
        assert!(page.contains(merged), "{merged}: {}", section(&cluster, &path, "stages"));
    }
    let folded = format!("{path}?depth=2-4997");
    assert!(links(&path, &page).contains(&folded));
    assert_eq!(rows(cluster.addr(1), &format!("{folded}&skip=4995")), [id(4998)]);
}

#[test]
fn failures_and_statistics_are_grouped_by_task() {
    let cluster = Cluster::start("web tasks", 1, &[]);
    let addr = cluster.addr(1);
    let order = r#"{"order":10003}"#;
    let jobs = [("sync", "0"), ("sync", "0"), ("charge", "0"), ("charge", order)];
    let ids =
        submit(&cluster, jobs.into_iter().chain([("charge", "1"); 2]).map(|it| task(it.0, it.1)));
    work(&cluster, 6, |payload| match payload {
        "0" => json!({"error": "TypeError: fetch failed"}),
        _ => json!({"output": "{\"paid\":1}", "stderr": "calling the bank\n"}),
    });
    let tasks = get(addr, "/tasks?range=5m").text();
    let row = |name| text_between(&tasks, &format!("data-key=\"{name}\""), "</tr>");
    assert!(
        row("charge").starts_with("charge Queue tasks 0.8 0 0 0 3 1 25% "),
        "{}",
        row("charge")
    );
    assert_eq!(row("sync"), "sync Queue tasks 0.4 0 0 0 0 2 100%");

    let job = format!("/jobs/{}", ids[3]);
    assert!(section(&cluster, &job, "result").ends_with("Download { &quot;paid&quot;: 1 }"));
    assert!(section(&cluster, &job, "job-output").ends_with("Download calling the bank"));
    let search = format!("/jobs?text={}", http_query(r#""order": 10003"#));
    assert_eq!(rows(addr, &search), [&*ids[3]]);
    let filtered = get(addr, "/jobs?meta=task%3Dcharge&status=failed").text();
    assert_eq!(
        text_between(&filtered, "id=\"states\"", "</nav>"),
        "All 4 Ready 0 Scheduled 0 Waiting 0 Sleeping 0 Retrying 0 Blocked 0 Running 0 \
         Completed 3 Failed 1 Cancelled 0"
    );

    let causes = ["tasks sync: TypeError: fetch failed", "tasks charge: TypeError: fetch failed"];
    assert_eq!(rows(addr, "/failed")[..2], causes);
    let entry = &cluster.json(&["cluster", "status"])["commit_index"];
    assert_eq!(post(addr, &format!("do=retry&like={}&entry={entry}", ids[0])).status, 303);
    assert!(status(&cluster, &ids[1]) != "failed" && status(&cluster, &ids[2]) == "failed");
}

#[test]
fn overview_reports_a_task_that_workers_keep_declining() {
    let cluster = Cluster::start("web declined", 1, &[]);
    let rows =
        include_str!("../../support/phrases.txt").lines().filter(|it| it.contains(" declined|"));
    let mut errors: Vec<_> = rows.filter_map(|row| row.rsplit('|').next()).collect();
    assert_eq!(errors.len(), 5);
    errors.push("retry after 60 s: the quota is used up");
    submit(&cluster, (0..6).map(|number| task(&format!("later-{number}"), &number.to_string())));
    let attempts = std::cell::RefCell::new([0; 6]);
    let is_reported = |number: usize| {
        let warning = format!("keep declining 1 job of task later-{number}");
        section(&cluster, "/", "verdict").contains(&warning)
    };
    work(&cluster, 6 * 5, |payload| {
        let number: usize = payload.parse().unwrap();
        assert!(!is_reported(number));
        attempts.borrow_mut()[number] += 1;
        let delay_ms = if attempts.borrow()[number] < 5 { 1 } else { 3_600_000 };
        json!({"error": errors[number], "retry_after_ms": delay_ms})
    });
    assert_eq!([0, 1, 2, 3, 4, 5].map(is_reported), [true, true, true, true, true, false]);
}

#[test]
fn steps_are_listed_as_text_and_a_restart_discards_them() {
    let cluster = Cluster::start("web steps", 1, &[]);
    let addr = cluster.addr(1);
    let runs = cluster.dir().join("runs");
    let script = r#"raftq step "$0" -- sh -c 'printf x >> "$1"; printf %s "$0"' "$0" "$1"
        raftq cursor rows 5000; echo "$0"; false"#;
    let first = json!({
        "command": ["sh", "-c", script, HOSTILE, runs],
        "env": {"PATH": path_with_raftq()},
        "meta": {"task": HOSTILE},
    });
    let id = submit(&cluster, [first]).remove(0);
    let next = submit(&cluster, [chained(HOSTILE, &id)]).remove(0);
    cluster.raftq(&["wait", &id, &next]);
    let (job, workflow) = (format!("/jobs/{id}"), format!("/workflows/{id}"));
    let steps = section(&cluster, &job, "checkpoints");
    assert!(steps.matches("&lt;img").count() == 2 && steps.contains("rows 5000 Cursor"), "{steps}");
    let stage = format!("{workflow}?stage={}", http_query(HOSTILE));
    let pages = [&*job, &*workflow, &*stage, &format!("/jobs/{next}"), "/tasks", "/failed", "/"];
    let question = post(addr, &format!("ask=retry-workflow&id={id}")).text();
    for text in pages.map(|page| get(addr, page).text()).into_iter().chain([question]) {
        assert!(text.contains("&lt;img") && !text.contains("<img"), "{text}");
    }

    assert!(get(addr, &job).text().contains(r#"name="ask" value="restart""#));
    assert!(post(addr, &format!("ask=restart&id={id}")).text().contains("Restart 1 job?"));
    for (action, expected) in [("retry", "x"), ("restart", "xx")] {
        assert_eq!(post(addr, &format!("do={action}&id={id}")).status, 303);
        cluster.raftq(&["wait", &id]);
        assert_eq!(std::fs::read_to_string(&runs).unwrap(), expected);
    }
}

#[test]
fn log_of_a_worker_without_live_logs_appears_on_completion() {
    let cluster = Cluster::start("web no live log", 1, &[]);
    let id = submit(&cluster, [task("fetch", "1")]).remove(0);
    work(&cluster, 1, |_| {
        let now = cluster.raftq(&["logs", &id]);
        let message = String::from_utf8_lossy(&now.stderr);
        assert!(now.stdout.is_empty() && now.status.success(), "{message}");
        assert!(message.contains("appears when it finishes"), "{message}");
        json!({"output": "done\n"})
    });
    assert_eq!(cluster.ok(&["logs", &id]), "done\n");
}

#[test]
fn job_list_is_compressed_on_request() {
    let cluster = Cluster::start("web gzip", 1, &[]);
    let ids = submit(&cluster, (0..100).map(|n| task("resize", &n.to_string())));
    let answer = http::request(cluster.addr(1), "GET", "/jobs", &["Accept-Encoding: gzip"], "");
    assert_eq!(answer.header("content-encoding"), Some("gzip"));
    let mut page = String::new();
    flate2::read::GzDecoder::new(&answer.body[..]).read_to_string(&mut page).unwrap();
    assert!(page.contains(&ids[99]) && answer.body.len() * 8 < page.len(), "{}", answer.body.len());
}

#[test]
fn newest_first_list_is_sorted_by_submission_not_by_id() {
    let cluster = Cluster::start("web newest", 1, &[]);
    let addr = cluster.addr(1);
    let chosen = ["9", "f", "7"].map(|digit| digit.repeat(32));
    let with_id = |id: &String| json!({"id": id, "queue": "tasks", "payload": "x"});
    let mut ids = submit(&cluster, chosen.iter().map(with_id));
    ids.extend(submit(&cluster, [task("charge", "17")]));
    ids.reverse();

    assert_eq!(rows(addr, "/jobs"), ids);
    let first = get(addr, "/jobs?limit=2").text();
    let older = links("/jobs", &first).into_iter().find(|link| link.contains("before=")).unwrap();
    assert_eq!(rows(addr, &older), ids[2..]);
    assert!(first.contains("api/v1/jobs?by_submission=true"), "the copied request has this order");

    let listed = |args: &[&str]| -> Vec<String> {
        let list = cluster.ok(&[&["list", "--newest"], args].concat());
        list.lines().skip(1).map(|line| line[..32].to_owned()).collect()
    };
    assert_eq!(listed(&[]), ids);
    assert_eq!(listed(&["--after", &ids[2]]), ids[3..]);
    let newest = cluster.ok(&["list", "--newest", "--limit", "1"]);
    assert!(newest.trim_end().ends_with(" charge 17"), "{newest}");

    let api = |query: &str| get(addr, &format!("/api/v1/jobs?limit=1{query}"));
    assert_eq!(api("").json()["jobs"][0]["id"], chosen[1], "released requests sort by id");
    let page = api("&by_submission=true").json();
    let next = api(&format!("&by_submission=true&before={}", page["next"].as_str().unwrap()));
    assert_eq!(page["jobs"][0]["id"], ids[0]);
    assert_eq!(next.json()["jobs"][0]["id"], ids[1]);
    assert_eq!(api(&format!("&by_submission=true&before={}", "8".repeat(32))).status, 409);
}

#[test]
fn task_statistics_survive_purges_and_omit_postponements() {
    let cluster = Cluster::start("web task counters", 1, &[]);
    let addr = cluster.addr(1);
    let ids = submit(&cluster, [task("charge", "fails"), task("charge", "later")]);
    work(&cluster, 2, |payload| match payload {
        "later" => json!({"error": "busy", "retry_after_ms": 3_600_000}),
        _ => json!({"error": "declined"}),
    });
    assert_eq!(post(addr, &format!("do=purge&id={}", ids[0])).status, 303);
    let bulk = json!({"queue": "idle", "payload": "x", "meta": {"task": "bulk"}});
    submit(&cluster, vec![bulk; 2000]);
    let tasks = get(addr, "/tasks?range=1h").text();
    let row = |name| text_between(&tasks, &format!("data-key=\"{name}\""), "</tr>");
    assert_eq!(row("charge"), "charge Queue tasks &lt;0.1 1 1 0 0 1 0 stored 100%");
    assert_eq!(row("bulk"), "bulk Queue idle 33.3 2,000 0 0 0 0");
    assert_eq!(tasks.matches("class=\"spark\"").count(), 2);
    let charts = get(addr, "/?range=1h").text();
    assert!(charts.contains("Failures, last 1h: peak 1\""), "{charts}");
    assert_eq!(charts.matches("Failed attempts: 1").count(), 1);
}

#[test]
fn each_workflow_is_listed_once_and_its_graph_has_every_edge() {
    let cluster = Cluster::start("web workflows", 1, &[]);
    let addr = cluster.addr(1);
    let mut roots = submit(&cluster, (0..60).map(|_| task("fetch", "1")));
    let parsed = submit(&cluster, roots.iter().map(|root| chained("parse", root)));
    submit(&cluster, [task("alone", "1")]);
    // The oldest workflow becomes the newest, and gains an edge that skips a stage.
    let mut last = task("publish", "1");
    last["after"] = json!([roots[0], parsed[0]]);
    submit(&cluster, [last]);
    roots.rotate_left(1);
    roots.reverse();

    let first = get(addr, "/workflows").text();
    let older = links("/workflows", &first).into_iter().find(|it| it.contains("before=")).unwrap();
    assert_eq!([rows(addr, "/workflows"), rows(addr, &older)].concat(), roots);
    let stages = section(&cluster, &format!("/workflows/{}", roots[0]), "stages");
    assert!(stages.contains("After fetch, parse"), "{stages}");
}

#[test]
fn retry_of_jobs_with_the_same_error_can_include_their_dependents() {
    let cluster = Cluster::start("web retry cause", 1, &[]);
    let addr = cluster.addr(1);
    let roots = submit(&cluster, [task("resize", "1"), task("other", "1")]);
    let next = submit(&cluster, roots.iter().map(|root| chained("upload", root)));
    let last = submit(&cluster, [chained("publish", &next[0])]).remove(0);
    work(&cluster, 2, |_| json!({"error": "disk full"}));
    let failed =
        || [&roots[0], &next[0], &last, &next[1]].map(|id| status(&cluster, id) == "failed");
    until("all stages fail", || (failed() == [true; 4]).then_some(()));

    let entry = &cluster.json(&["cluster", "status"])["commit_index"];
    let like = format!("like={}&entry={entry}", roots[0]);
    assert!(!get(addr, "/failed").text().contains(r#"name="do" value="retry""#));
    let question = post(addr, &format!("ask=retry&{like}")).text();
    assert!(question.contains("Also retry the 2 jobs that failed because of"), "{question}");
    assert_eq!(post(addr, &format!("do=purge&{like}&dependents=yes")).status, 400);
    assert_eq!(post(addr, &format!("do=retry&{like}&dependents=yes")).status, 303);
    assert_eq!(failed(), [false, false, false, true]);
}

#[test]
fn overview_reports_a_job_that_fits_no_worker() {
    let cluster = Cluster::start("web misfit", 1, &[]);
    // The node's worker has registered once it has run a job.
    cluster.ok(&["submit", "--wait", "--", "true"]);
    cluster.ok(&["submit", "--queue", "train", "--in", "1h", "--", "true"]);
    assert!(!section(&cluster, "/", "verdict").contains("cannot start"));
    cluster.ok(&["submit", "--queue", "train", "--need", "gpu=4", "--", "true"]);
    let verdict = section(&cluster, "/", "verdict");
    assert!(verdict.contains("queue train cannot start") && verdict.contains("gpu"), "{verdict}");
}

#[test]
fn failed_job_names_its_failed_step() {
    let cluster = Cluster::start("web failed step", 1, &[]);
    let script = "set -e; raftq step fetch -- true
        raftq step charge -- sh -c 'echo card declined >&2; exit 3'";
    let job = json!({"command": ["sh", "-c", script], "env": {"PATH": path_with_raftq()}});
    // A long log is stored apart from the job.
    let mut verbose = job.clone();
    verbose["command"][2] = format!("seq 20000; {script}").into();
    verbose["keep-output"] = "1MiB".into();
    let ids = submit(&cluster, [job, verbose]);
    for id in &ids {
        cluster.raftq(&["wait", id]);
        let error = section(&cluster, &format!("/jobs/{id}"), "error");
        assert!(error.contains("Last failed step: charge card declined"), "{error}");
    }
}
