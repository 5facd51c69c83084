//! The forms that answer a wait, and the pages of parents and children.

use serde_json::{Value, json};

use super::driver::Browser;
use super::{ENTER, PHONE_WIDTH, shows};
use crate::support::gate;
use crate::support::harness::{Cluster, path_with_raftq, until};
use crate::support::http::call;

/// Returns a function that acts as a task's worker: it suspends the job in a round of `say`, and
/// returns the answer to the round before.
fn rounds<'a>(cluster: &'a Cluster, id: &'a str) -> impl Fn(u32) -> Value + 'a {
    let post = |path: &str, body: Value| call(cluster.addr(1), "POST", path, &body).json();
    move |round| {
        until("an attempt", || {
            let start = post("workers/w:register", json!({"queues": ["q"]}));
            let reserve = json!({"incarnation": start["incarnation"], "wait": "1s"});
            let fence = post("workers/w:reserve", reserve)["jobs"].get(0)?["fence"].clone();
            let wait = |round: u32| {
                let name = format!("turn-{round}");
                let wait =
                    json!({"fence": fence, "name": name, "signal": "say", "timeout_ms": 600_000});
                post(&format!("jobs/{id}:wait-for"), wait)
            };
            let answer = if round > 0 { wait(round - 1)["value"].clone() } else { Value::Null };
            let is_open = wait(round)["state"] == "open";
            let end = json!({"jobs": [{"id": id, "fence": fence, "error": "waits"}]});
            (post("workers/w:report", end)["jobs"][0]["taken"] == true && is_open).then_some(answer)
        })
    }
}

pub(super) fn wait_is_answered_with_and_without_scripts() {
    let browser = Browser::start();
    let cluster = Cluster::start("web answers", 1, &["--slots", "0"]);
    for has_scripts in [true, false] {
        browser.allow_scripts(has_scripts);
        let job = ["--queue", "q", "--meta", "task=chat", "--retries", "9", "--backoff", "0s"];
        let id = cluster.ok(&[&["submit", "--payload", "{}"], &job[..]].concat());
        let (id, next_round) = (id.trim(), rounds(&cluster, id.trim()));
        let open = || browser.open(&format!("http://{}/jobs/{id}", cluster.addr(1)));
        next_round(0);
        for (round, label, value) in [(1, "Yes", "true"), (2, "No", "false")] {
            open();
            browser.press(label);
            assert_eq!(next_round(round), value);
        }
        open();
        browser.click("document.querySelector('#wait input[name=signal-value]')");
        browser.keys(&format!("42{ENTER}"));
        assert_eq!(next_round(3), "42");

        open();
        // This attribute keeps a refresh away from the form, as a lost connection would.
        browser.run("document.querySelector('#main').setAttribute('data-owned', '')");
        cluster.ok(&["send", id, "say", "false", "--key", "other"]);
        assert_eq!(next_round(4), "false");
        browser.press("Yes");
        browser.until(&shows("body", "already has another answer"));
        assert_eq!(cluster.json(&["get", id])["waiting_for"]["wait"], "turn-4");
    }
}

pub(super) fn parent_leads_to_its_children_and_a_retry_keeps_their_failure() {
    let browser = Browser::start();
    let cluster = Cluster::start("web children", 1, &[]);
    let script = "raftq call parts --within 1d --array 1-2 -- test {index} = 1 ||
        raftq step fallback -- test -e fixed";
    let path = format!("PATH={}", path_with_raftq());
    let options = ["--env", &path, "--chdir", cluster.dir().to_str().unwrap()];
    let parent = gate::submit(&cluster, &options, script);
    assert_eq!(cluster.raftq(&["wait", &parent]).status.code(), Some(8));
    let page = format!("/jobs/{parent}");
    let fits = || {
        assert_eq!(browser.run("return document.documentElement.scrollWidth"), PHONE_WIDTH);
    };
    browser.emulate_phone(PHONE_WIDTH);
    browser.open(&format!("http://{}{page}", cluster.addr(1)));
    fits();
    browser.click("document.querySelector('#children td.main a')");
    browser.until(&shows("#ended-call", "--redo parts"));
    fits();
    browser.click("document.querySelector('#parent td.main a')");
    browser.until(&format!("location.pathname === '{page}'"));

    std::fs::write(cluster.dir().join("fixed"), "").unwrap();
    browser.until(&shows("#saved-failures", "child failed"));
    browser.press("Retry");
    browser.until(&shows(".title .badge", "Completed"));
    browser.click("document.querySelector('#workflow a')");
    browser.until(&shows("#ended-children", "2 jobs"));
    browser.until(&shows(".title .badge", "Completed"));
    fits();
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

pub(super) fn saved_failure_is_redone_from_the_page_of_its_job() {
    let browser = Browser::start();
    let cluster = Cluster::start("web redo", 1, &[]);
    let script = "raftq step '<b>card' -- test -e fixed || { raftq step alert -- true; exit 1; }";
    let path = format!("PATH={}", path_with_raftq());
    let options = ["--env", &path, "--chdir", cluster.dir().to_str().unwrap()];
    let id = gate::submit(&cluster, &options, script);
    assert_eq!(cluster.raftq(&["wait", &id]).status.code(), Some(8));
    browser.emulate_phone(PHONE_WIDTH);
    browser.open(&format!("http://{}/jobs/{id}", cluster.addr(1)));
    browser.until(&shows("#saved-failures", "<b>card"));
    assert_eq!(browser.run("return document.documentElement.scrollWidth"), PHONE_WIDTH);
    std::fs::write(cluster.dir().join("fixed"), "").unwrap();
    browser.press("Redo and retry");
    browser.until(&shows(".title .badge", "Completed"));
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}
