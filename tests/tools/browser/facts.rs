//! What the pages state, in a real browser: causes, counts, health and the past.

use serde_json::{Value, json};

use super::driver::Browser;
use super::{ENTER, shows};
use crate::needs::{BROWSER, NODE_JS, Test, tests};
use crate::support::gate;
use crate::support::harness::{Cluster, path_with_raftq, until};
use crate::support::http::call;
use crate::support::pages::http_query;

/// WebDriver's code for the left arrow key.
const LEFT: &str = "\u{e012}";

pub(super) fn tests() -> Vec<Test> {
    tests! {
        [BROWSER, NODE_JS] => {
            crashes_are_grouped_and_found_by_their_cause,
        }
        [BROWSER] => {
            quoted_phrase_is_searched_without_its_quotes,
            earlier_attempt_keeps_its_cause,
            cancelled_task_is_not_shown_as_stopped,
            past_overview_does_not_claim_health,
            tasks_are_counted_since_the_first_replayed_entry,
            task_count_links_only_to_a_list_of_that_length,
            history_lost_in_a_restart_is_explained,
            log_names_a_rule_for_groups,
            parent_links_its_failed_child_and_names_its_array,
            long_schedule_stays_inside_its_card,
            look_back_rejects_a_future_time,
            slider_keeps_the_focus,
            large_workflow_is_listed_once_with_its_counts_marked,
        }
    }
}

fn open(browser: &Browser, cluster: &Cluster, path: &str) {
    browser.open(&format!("http://{}{path}", cluster.addr(1)));
}

/// Returns the text of each element that matches, with single spaces.
fn texts(browser: &Browser, selector: &str) -> Vec<String> {
    let all = format!("[...document.querySelectorAll('{selector}')]");
    let texts = browser.until(&format!("{all}.map((it) => it.textContent)"));
    let words = |it: &Value| it.as_str().unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
    texts.as_array().unwrap().iter().map(words).collect()
}

#[track_caller]
fn assert_shows(browser: &Browser, selector: &str, text: &str) {
    let shown = texts(browser, selector);
    assert!(shown.iter().any(|it| it.contains(text)), "no {text:?} in {shown:?}");
}

/// Runs a script to its end, and returns its job's id.
fn run(cluster: &Cluster, options: &[&str], script: &str) -> String {
    let id = gate::submit(cluster, options, script);
    cluster.raftq(&["wait", &id]);
    id
}

/// Starts a job of the queue `q` on a worker of the HTTP API.
fn reserve(cluster: &Cluster) -> Value {
    let post = |path: &str, body: Value| call(cluster.addr(1), "POST", path, &body).json();
    until("an attempt", || {
        let start = post("workers/w:register", json!({"queues": ["q"]}));
        let reserve = json!({"incarnation": start["incarnation"], "wait": "1s"});
        post("workers/w:reserve", reserve)["jobs"].get(0).cloned()
    })
}

fn restart(cluster: &mut Cluster) {
    cluster.stop(1);
    cluster.spawn(1);
    cluster.leader();
}

fn crashes_are_grouped_and_found_by_their_cause() {
    let browser = Browser::start();
    let cluster = Cluster::start("web crashes", 1, &[]);
    let missing = r#"node -e 'require("fs").readFileSync("/missing/{index}")'"#;
    let array = run(&cluster, &["--array", "1-2"], missing);
    run(&cluster, &[], "node -e 'null.x'; echo cleaned up; exit 1");
    open(&browser, &cluster, "/failed");
    let missing = "Error: ENOENT: no such file or directory, open";
    let null = "TypeError: Cannot read properties of null (reading 'x')";
    assert_eq!(
        texts(&browser, "#causes td.main code"),
        [format!("{missing} '*' (exit code 1)"), format!("{null} (exit code 1)")]
    );
    for (text, count) in [("ENOENT", 2), ("TypeError", 1), ("errno: -2", 2)] {
        open(&browser, &cluster, &format!("/jobs?text={}", http_query(text)));
        assert_eq!(texts(&browser, "#list tbody tr").len(), count, "{text}");
    }
    assert!(cluster.ok(&["top", "--count", "1"]).contains(&format!("code 1: {null}")));
    assert!(String::from_utf8(cluster.raftq(&["wait", &array]).stderr).unwrap().contains(missing));
}

fn quoted_phrase_is_searched_without_its_quotes() {
    let browser = Browser::start();
    let cluster = Cluster::start("web quotes", 1, &[]);
    run(&cluster, &[], "printf '%s exceeded' quota >&2; exit 1");
    open(&browser, &cluster, "/");
    browser.keys(&format!("/\"quota exceeded\"{ENTER}"));
    browser.until("location.pathname === '/jobs' && document.querySelector('#list')");
    assert_shows(&browser, "#list", "quota exceeded");
}

fn earlier_attempt_keeps_its_cause() {
    let browser = Browser::start();
    let cluster = Cluster::start("web attempts", 1, &[]);
    let script = r#"[ $RAFTQ_ATTEMPT = 3 ] || { echo "<b>disk $RAFTQ_ATTEMPT" >&2; exit 3; }"#;
    let id = run(&cluster, &["--retries", "1", "--backoff", "0s"], script);
    cluster.ok(&["dead", "retry", &id]);
    cluster.ok(&["wait", &id]);
    open(&browser, &cluster, &format!("/jobs/{id}"));
    assert_eq!(
        texts(&browser, "#attempts td.main"),
        ["Finished", "<b>disk 2 exited with code 3", "<b>disk 1 exited with code 3"]
    );
}

fn cancelled_task_is_not_shown_as_stopped() {
    let browser = Browser::start();
    let cluster = Cluster::start("web thread", 1, &["--slots", "0"]);
    let ids = ["q", "idle"].map(|it| cluster.ok(&["submit", "--queue", it, "--payload", "{}"]));
    reserve(&cluster);
    for (id, has_run) in ids.iter().zip([true, false]) {
        cluster.ok(&["cancel", id.trim()]);
        open(&browser, &cluster, &format!("/jobs/{}", id.trim()));
        assert_eq!(texts(&browser, "#error")[0].contains("may still be running"), has_run);
    }
    open(&browser, &cluster, "/workers");
    assert_shows(&browser, "#main", "keeps running after a cancellation");
}

fn past_overview_does_not_claim_health() {
    let browser = Browser::start();
    let cluster = Cluster::start("web past health", 1, &[]);
    run(&cluster, &[], "true");
    open(&browser, &cluster, "/?time=0s");
    assert_eq!(texts(&browser, "#verdict:not(.good) h2"), ["No problems with jobs"]);
}

fn tasks_are_counted_since_the_first_replayed_entry() {
    let browser = Browser::start();
    let mut cluster = Cluster::start("web task restart", 1, &[]);
    let id = run(&cluster, &["--meta", "task=charge"], "true");
    let created_ms = cluster.json(&["get", &id])["created_ms"].as_u64().unwrap();
    restart(&mut cluster);
    open(&browser, &cluster, "/tasks");
    browser.until(&shows("#tasks [data-label=completed]", "1"));
    let since = browser.run("return Date.parse(document.querySelector('.title time').dateTime)");
    assert!(since.as_u64().unwrap() <= created_ms, "{since} is after {created_ms}");
}

fn task_count_links_only_to_a_list_of_that_length() {
    let browser = Browser::start();
    let cluster = Cluster::start("web task links", 1, &[]);
    let id = run(&cluster, &["--meta", "task=charge"], "false");
    cluster.ok(&["dead", "retry", &id]);
    cluster.raftq(&["wait", &id]);
    open(&browser, &cluster, "/tasks");
    assert_eq!(texts(&browser, "#tasks [data-label=failed]"), ["2 1 stored"]);
    browser.click("document.querySelector('#tasks [data-label=failed] a')");
    browser.until("document.querySelectorAll('#list tbody tr').length === 1");
}

fn history_lost_in_a_restart_is_explained() {
    let browser = Browser::start();
    let mut cluster = Cluster::start("web history", 1, &["--snapshot-at", "1MiB"]);
    let line = json!({"queue": "q", "payload": "x".repeat(600_000)}).to_string() + "\n";
    until("a snapshot", || {
        assert!(cluster.raftq_in(&["submit", "--batch", "-"], line.as_bytes()).status.success());
        cluster.text_value(1, "raft", "snapshot_index").filter(|index| index != "0")
    });
    restart(&mut cluster);
    for page in ["/jobs?time=1h", "/jobs?at=1", "/log"] {
        open(&browser, &cluster, page);
        assert_shows(&browser, "#main", "after a restart nothing from before its last snapshot");
    }
}

fn log_names_a_rule_for_groups() {
    let browser = Browser::start();
    let cluster = Cluster::start("web group rules", 1, &["--slots", "0"]);
    cluster.ok(&["queue", "limit", "mail", "1", "--per-group", "--ordered"]);
    cluster.ok(&["queue", "rate", "mail", "10/1m", "--per-group"]);
    cluster.ok(&["queue", "limit", "mail", "8", "--group", "acme"]);
    open(&browser, &cluster, "/log?queue=mail");
    for rule in ["limit 1 per group, ordered", "rate 10/1m per group", "limit 8 for group acme"] {
        assert_shows(&browser, "#changes td.wide", rule);
    }
    let watched = cluster.ok(&["watch", "--from", "oldest", "--queue", "mail", "--limit", "3"]);
    assert!(watched.contains("rule=limit 8 for group acme"), "{watched}");
}

fn parent_links_its_failed_child_and_names_its_array() {
    let browser = Browser::start();
    let cluster = Cluster::start("web child links", 1, &[]);
    let script = "raftq call parts --within 1d --array 1-1 --queue q --meta task=resize \
        --payload {index}";
    let parent = gate::submit(&cluster, &["--env", &format!("PATH={}", path_with_raftq())], script);
    let child = reserve(&cluster);
    let end = json!({"jobs": [{"id": child["id"], "fence": child["fence"], "error": "<b>big"}]});
    call(cluster.addr(1), "POST", "workers/w:report", &end);
    cluster.raftq(&["wait", &parent]);
    open(&browser, &cluster, &format!("/jobs/{parent}"));
    assert_shows(&browser, "#error pre", "<b>big");
    let child = child["id"].as_str().unwrap();
    assert_shows(&browser, &format!("#error pre a[href$=\"jobs/{child}\"]"), child);
    assert_eq!(texts(&browser, "#children a.line"), ["resize (array of 1 job)"]);
}

fn long_schedule_stays_inside_its_card() {
    let browser = Browser::start();
    let cluster = Cluster::start("web schedule", 1, &["--slots", "0"]);
    let (schedule, zone) = ("0,10,20,30,40,50 8-12,14-18 1-15 jan-nov *", "America/Los_Angeles");
    cluster.ok(&["cron", "add", "report", schedule, "--tz", zone, "--", "true"]);
    browser.emulate_phone(360);
    open(&browser, &cluster, "/crons");
    assert_shows(&browser, "tbody td", zone);
    let outside = "const card = document.querySelector('.table').getBoundingClientRect();
        return [...document.querySelectorAll('tbody td *')]
            .filter((it) => it.getBoundingClientRect().right > card.right)
            .map((it) => it.outerHTML)";
    assert_eq!(browser.run(outside), json!([]));
}

fn look_back_rejects_a_future_time() {
    let browser = Browser::start();
    let cluster = Cluster::start("web future", 1, &["--slots", "0"]);
    open(&browser, &cluster, "/jobs?time=2099-01-01T14:00:00Z");
    assert_shows(&browser, "#problem", "is in the future");
}

fn slider_keeps_the_focus() {
    let browser = Browser::start();
    let cluster = Cluster::start("web slider", 1, &[]);
    run(&cluster, &[], "true");
    open(&browser, &cluster, "/jobs?at=4");
    browser.run("document.querySelector('#slider').focus()");
    for (key, at) in [(LEFT, 3), (LEFT, 2), ("]", 3)] {
        browser.until("document.activeElement.id === 'slider'");
        browser.keys(key);
        browser.until(&format!(
            "location.search === '?at={at}' && document.readyState === 'complete'"
        ));
    }
}

fn large_workflow_is_listed_once_with_its_counts_marked() {
    let browser = Browser::start();
    let cluster = Cluster::start("web large workflows", 1, &["--slots", "0"]);
    let id = |number: u32| format!("{number:032x}");
    let link = |n| {
        let after = (n > 1).then(|| id(n - 1));
        json!({"id": id(n), "command": ["link"], "after": after}).to_string() + "\n"
    };
    let chain: String = (1..=1200).map(link).collect();
    assert!(cluster.raftq_in(&["submit", "--batch", "-"], chain.as_bytes()).status.success());
    cluster.ok(&["submit", "--array", "1-1500", "--", "echo", "{index}"]);
    open(&browser, &cluster, "/workflows");
    assert_eq!(
        texts(&browser, "#workflows [data-label=completed]"),
        ["0 of 1,501", "0+ of 1,000+"]
    );
}
