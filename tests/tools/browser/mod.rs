//! The web pages in a real browser: live updates, stale data, failover, forms and escaping.

mod actions;
mod driver;
mod facts;
mod tokens;
mod waits;

use serde_json::{Value, json};

use self::driver::Browser;
pub(crate) use self::driver::stop;

use self::waits::{
    parent_leads_to_its_children_and_a_retry_keeps_their_failure,
    saved_failure_is_redone_from_the_page_of_its_job, wait_is_answered_with_and_without_scripts,
};
use crate::needs::{BROWSER, Test, tests};
use crate::support::harness::{Cluster, until};
use crate::support::pages::{HOSTILE, PAGES, http_query, write_everywhere};

/// WebDriver's code for the Enter key.
const ENTER: &str = "\u{e007}";

const PHONE_WIDTH: u32 = 375;

pub(crate) fn tests() -> Vec<Test> {
    let general = tests! {
        [BROWSER] => {
            log_page_has_no_gap_after_the_leader_and_the_serving_node_are_killed,
            three_wait_reasons_are_shown_and_their_buttons_clear_them,
            every_page_fits_a_phone_and_runs_no_injected_script,
            failed_workflow_shows_its_cause_and_is_retried_in_one_action,
            failed_job_can_be_edited_and_retried_with_its_dependents,
            page_refreshes_and_supports_the_keyboard,
            page_refresh_keeps_typed_text_and_follows_output,
            selected_rows_stay_in_place_and_change_only_after_a_confirmation,
            long_payload_is_copied_whole_and_a_unique_key_conflict_is_shown,
            wait_is_answered_with_and_without_scripts,
            parent_leads_to_its_children_and_a_retry_keeps_their_failure,
            saved_failure_is_redone_from_the_page_of_its_job,
            pages_warn_without_a_quorum_and_on_a_frozen_node,
            browser_stall_shows_no_node_warning_and_a_double_click_acts_once,
        }
    };
    [general, actions::tests(), facts::tests(), tokens::tests()].concat()
}

fn log_page_has_no_gap_after_the_leader_and_the_serving_node_are_killed() {
    let browser = Browser::start();
    let mut cluster = Cluster::start("web kill", 5, &["--slots", "1"]);
    let leader = cluster.leader();
    let serving = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    browser.open(&format!("http://{}/log", cluster.addr(serving)));
    let from = browser.run("return document.querySelector('#changes').dataset.from");
    let submit = |cluster: &Cluster, count: usize| {
        let line = json!({"command": ["true"]}).to_string() + "\n";
        let done = cluster.raftq_in(&["submit", "--batch", "-"], line.repeat(count).as_bytes());
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8(done.stdout).unwrap().lines().last().unwrap().to_owned()
    };
    submit(&cluster, 20);
    cluster.kill(leader);
    submit(&cluster, 20);
    cluster.kill(serving);
    let last = submit(&cluster, 20);
    assert_eq!(cluster.raftq(&["wait", &last]).status.code(), Some(0));
    // The log stops changing once all jobs have finished and the dead workers are marked lost.
    until("all is done", || {
        let workers = cluster.ok(&["workers", "--json"]);
        let jobs = cluster.ok(&["list", "--status", "completed", "--limit", "1000", "--json"]);
        (workers.matches("\"lost\"").count() == 2 && jobs.lines().count() == 60).then_some(())
    });
    let told = cluster.ok(&["watch", "--from", from.as_str().unwrap(), "--limit", "180", "--json"]);
    let place = |line: &str| serde_json::from_str::<Value>(line).unwrap()["position"].clone();
    let told: Vec<Value> = told.lines().map(place).collect();
    let rows = "[...document.querySelectorAll('#changes tbody tr')].map((row) => row.dataset.key).reverse()";
    let shown = until("the page shows them all", || {
        let shown =
            browser.run(&format!("return document.querySelector('#changes') ? {rows} : []"));
        let shown = shown.as_array().unwrap().clone();
        (shown.len() >= told.len()).then_some(shown)
    });
    assert_eq!(shown[..told.len()], told[..], "as raftq watch tells it");
    assert!(!browser.url().contains(cluster.addr(serving)), "it went to another node");
}

fn three_wait_reasons_are_shown_and_their_buttons_clear_them() {
    let browser = Browser::start();
    let cluster = Cluster::start("web reasons", 1, &[]);
    cluster.ok(&["queue", "limit", "mail", "1"]);
    cluster.ok(&["submit", "--queue", "mail", "--", "sleep", "600"]);
    let id = cluster.ok(&["submit", "--queue", "mail", "--", "echo", "at last"]);
    cluster.ok(&["queue", "pause", "mail"]);
    cluster.ok(&["worker", "quiet", "node-1"]);
    browser.open(&format!("http://{}/jobs/{}", cluster.addr(1), id.trim()));
    let reasons = "document.querySelectorAll('#why li.holds').length";
    browser.until(&format!("{reasons} === 3"));
    for (left, button) in [(2, "Resume queue"), (1, "Resume node-1"), (0, "Remove limit")] {
        browser.press(button);
        browser.until(&format!("{reasons} === {left}"));
    }
    browser.until("document.querySelector('#output')?.textContent === 'at last\\n'");
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

fn every_page_fits_a_phone_and_runs_no_injected_script() {
    let browser = Browser::start();
    let cluster = Cluster::start("web scripts", 1, &[]);
    let ids = write_everywhere(&cluster);
    let mut pages: Vec<String> = PAGES.iter().map(ToString::to_string).collect();
    pages.extend(ids.iter().map(|id| format!("/jobs/{id}")));
    let reader =
        ["submit", "--after", &ids.join(","), "--meta", &format!("task={HOSTILE}"), "--", "true"];
    pages.extend(["/tasks".into(), format!("/workflows/{}", cluster.ok(&reader).trim())]);
    pages.push(format!("/jobs/{}/edit", ids[0]));
    pages.extend(["/crons/hostile".into(), format!("/jobs?text={}", http_query(HOSTILE))]);
    browser.emulate_phone(PHONE_WIDTH);
    let off_screen = format!(
        "return [...document.querySelectorAll('button, .button, nav a, input, summary, td.state')]
            .filter((it) => it.checkVisibility())
            .filter((it) => it.getBoundingClientRect().right > {PHONE_WIDTH} + 1)
            .map((it) => it.outerHTML)"
    );
    for page in &pages {
        browser.open(&format!("http://{}{page}", cluster.addr(1)));
        // Check the page after it has also refreshed itself.
        let calls = "performance.getEntriesByType('resource').filter((it) => it.name.includes('part=1')).length > 0";
        browser.until(&format!("!('live' in document.body.dataset) || {calls}"));
        assert_eq!(browser.run("return window.hit ?? null"), Value::Null, "{page}");
        assert_eq!(browser.run(&off_screen), json!([]), "{page}");
        assert_eq!(
            browser.run("return document.documentElement.scrollWidth"),
            PHONE_WIDTH,
            "{page}"
        );
        assert_eq!(browser.console_errors(), Vec::<String>::new(), "{page}");
    }
    let shown = browser.run("return document.querySelector('tbody').textContent");
    assert!(shown.as_str().unwrap().contains("<img src=x"), "{shown}");
}

fn failed_workflow_shows_its_cause_and_is_retried_in_one_action() {
    let browser = Browser::start();
    let cluster = Cluster::start("web repair", 1, &[]);
    let album = ["batch", "open", "--after-failed", "fail", "--meta", "task=album", "--", "true"];
    let album = cluster.ok(&album).trim().to_owned();
    let last = cluster.ok(&["submit", "--after", &album, "--meta", "task=publish", "--", "true"]);
    let fixed = cluster.dir().join("fixed");
    let broken = json!(["sh", "-c", r#"test -e "$0" || { echo disk full; false; }"#, fixed]);
    let line = |n| {
        let command = if n == 700 { broken.clone() } else { json!(["true"]) };
        json!({"command": command, "in-batch": album, "meta": {"task": "resize"}}).to_string()
            + "\n"
    };
    let lines: String = (0..998).map(line).collect();
    assert!(cluster.raftq_in(&["submit", "--batch", "-"], lines.as_bytes()).status.success());
    cluster.ok(&["batch", "close", &album]);
    cluster.raftq(&["wait", last.trim()]);

    browser.open(&format!("http://{}/jobs/{}", cluster.addr(1), last.trim()));
    browser.until(&shows("#cause .summary", "disk full"));
    browser.click("document.querySelector('#workflow a')");
    browser.until(&shows("#progress", "997 of 1,000 jobs completed in 3 stages"));
    browser.until(&shows("#cause .summary", "disk full"));
    let stages = "return [...document.querySelectorAll('.stage h3')].map((it) => it.textContent)";
    assert_eq!(browser.run(stages), json!(["resize", "album", "publish"]));
    std::fs::write(&fixed, "").unwrap();
    browser.press("Retry what failed\u{2026}");
    browser.press("Retry 3 jobs");
    browser.until(&shows("#progress", "1,000 of 1,000 jobs completed"));
    assert_eq!(browser.run("return document.querySelector('#cause')"), Value::Null);
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

fn failed_job_can_be_edited_and_retried_with_its_dependents() {
    let browser = Browser::start();
    let cluster = Cluster::start("web edit", 1, &[]);
    let (addr, fixed) = (cluster.addr(1), cluster.dir().join("fixed"));
    let first = cluster.ok(&["submit", "--", "test", "-e", fixed.to_str().unwrap()]);
    let first = first.trim();
    let second = cluster.ok(&["submit", "--after", first, "--", "true"]);
    cluster.raftq(&["wait", second.trim()]);

    browser.open(&format!("http://{addr}/jobs/{first}/edit"));
    browser.run("document.querySelector('[name=priority]').value = '10'");
    browser.press("Save and retry");
    browser.until("document.querySelector('.form-error').textContent.match(/priority/i)");
    browser.run("document.querySelector('[name=priority]').value = '9'");
    browser.press("Save and retry");
    browser.until(&format!("location.pathname === '/jobs/{first}'"));
    cluster.raftq(&["wait", first]);
    let job = cluster.json(&["get", first]);
    assert_eq!([&job["attempt"], &job["priority"]], [2, 9]);

    std::fs::write(&fixed, "").unwrap();
    browser.open(&format!("http://{addr}/failed"));
    browser.click("document.querySelector('tr[data-key*=exit] button')");
    browser.until(&shows("dialog[open]", "Also retry the 1 job that failed"));
    browser.press("Retry 1 job");
    browser.until(&shows("#toast", "2 jobs requeued."));
    cluster.ok(&["wait", second.trim()]);
}

fn page_refreshes_and_supports_the_keyboard() {
    let browser = Browser::start();
    let cluster = Cluster::start("web keys", 1, &[]);
    browser.open(&format!("http://{}/", cluster.addr(1)));
    browser.until("document.querySelector('.verdict h2').textContent === 'Healthy'");
    browser.run("window.isSame = true");
    cluster.raftq(&["submit", "--wait", "--", "sh", "-c", "exit 7"]);
    browser.until("document.querySelector('#failed')?.textContent === '1'");
    browser
        .until("document.querySelector('.findings')?.textContent.includes('exited with code 7')");
    assert_eq!(browser.run("return window.isSame"), true, "it was not loaded again");
    browser.keys("gf");
    browser.until("location.pathname === '/failed' && document.querySelector('tbody tr')");
    browser.press("Retry 1 job");
    until("it is tried again", || {
        let job = cluster.ok(&["list", "--json"]);
        job.contains("\"attempt\":2").then_some(())
    });
    browser.keys("gj");
    browser.until("location.pathname === '/jobs' && document.querySelector('tbody tr')");
    browser.keys("j\u{e007}");
    browser.until("location.pathname.startsWith('/jobs/')");
    browser.keys("[");
    browser.until("location.search.includes('at=') && document.querySelector('#back-to-live')");
    browser.keys(".");
    browser.until("!location.search.includes('at=')");
    browser.keys("/");
    browser.until("document.activeElement.id === 'search'");
    browser.keys("status:pending text\u{e007}");
    browser.until("location.search === '?status=pending&text=text'");
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

fn page_refresh_keeps_typed_text_and_follows_output() {
    let browser = Browser::start();
    let cluster = Cluster::start("web typing", 1, &[]);
    browser.open(&format!("http://{}/queues/default", cluster.addr(1)));
    browser.run("document.querySelector('[data-key=limit] [name=value]').focus()");
    browser.keys("7");
    cluster.ok(&["queue", "pause", "default"]);
    let resume = "document.querySelector('[data-key^=resume]')";
    browser.until(resume);
    let typed = "return ['limit', 'rate'].map((key) => document.querySelector(`[data-key=${key}] [name=value]`).value)";
    assert_eq!(browser.run(typed), json!(["7", ""]));
    browser.keys("8");
    cluster.ok(&["queue", "resume", "default"]);
    browser.until(&format!("!{resume}"));
    browser.keys("9");
    assert_eq!(browser.run(typed), json!(["789", ""]));

    browser.open(&format!("http://{}/queues", cluster.addr(1)));
    let is_open = "document.querySelector('#equivalent').open";
    browser.run(&format!("{is_open} = true"));
    cluster.ok(&["submit", "--queue", "invoices", "--payload", "x"]);
    browser.until("document.querySelector('#main').textContent.includes('invoices')");
    assert_eq!(browser.run(&format!("return {is_open}")), true, "a refresh closed the section");

    let gate = cluster.dir().join("gate");
    let script = r#"seq 300; until [ -e "$0" ]; do sleep 0.1; done; seq 301 600"#;
    let id = cluster.ok(&["submit", "--", "sh", "-c", script, gate.to_str().unwrap()]);
    browser.open(&format!("http://{}/jobs/{}", cluster.addr(1), id.trim()));
    let is_scrolled_to = |line: u32| {
        format!(
            "[...document.querySelectorAll('#output')].some((it) => it.scrollTop > 0
                && it.scrollTop + it.clientHeight >= it.scrollHeight - 2
                && it.textContent.endsWith('{line}\\n'))"
        )
    };
    browser.until(&is_scrolled_to(300));
    std::fs::write(&gate, "").unwrap();
    browser.until(&is_scrolled_to(600));
}

/// Returns a script that tests whether an element contains `text`.
fn shows(selector: &str, text: &str) -> String {
    format!("document.querySelector('{selector}')?.textContent.includes('{text}')")
}

fn selected_rows_stay_in_place_and_change_only_after_a_confirmation() {
    let browser = Browser::start();
    let cluster = Cluster::start("web selection", 1, &[]);
    let id = cluster.ok(&["submit", "--in", "1h", "--", "true"]).trim().to_owned();
    let list = format!("http://{}/jobs?status=scheduled", cluster.addr(1));
    let checkbox = "document.querySelector('tbody input')";
    browser.open(&list);
    browser.click(checkbox);
    browser.keys(ENTER);
    browser.until(&format!("location.pathname === '/jobs/{id}'"));

    browser.open(&list);
    browser.click(checkbox);
    let line = json!({"command": ["true"], "in": "1h"}).to_string() + "\n";
    let submitted = cluster.raftq_in(&["submit", "--batch", "-"], line.repeat(120).as_bytes());
    assert!(submitted.status.success());
    browser.until(&shows("#held", "100+ new"));
    let rows =
        "return [...document.querySelectorAll('tbody input')].map((it) => [it.value, it.checked])";
    assert_eq!(browser.run(rows), json!([[id, true]]));

    browser.press("Cancel\u{2026}");
    browser.until(&shows("dialog[open]", "Cancel 1 job?"));
    assert_eq!(cluster.json(&["get", &id])["status"], "pending");
    browser.press("Cancel 1 job");
    browser.until(&shows("#toast", "1 job cancelled."));
    browser.until("document.querySelectorAll('tbody tr').length === 100");

    browser.press("Cancel\u{2026}");
    browser.press("Cancel 120 jobs");
    browser.until(&shows(".empty", "No matching jobs."));
    assert_eq!(browser.url(), list);
    assert_eq!(browser.console_errors(), Vec::<String>::new());
}

fn long_payload_is_copied_whole_and_a_unique_key_conflict_is_shown() {
    let browser = Browser::start();
    let cluster = Cluster::start("web copies", 1, &[]);
    let payload = "0123456789".repeat(6000);
    let id = cluster.ok(&["submit", "--unique", "k", "--payload", &payload]).trim().to_owned();
    browser.open(&format!("http://{}/jobs/{id}", cluster.addr(1)));
    browser.until(&shows("#body", "the first 16,384 of 60,000 bytes"));
    browser.run("navigator.clipboard.writeText = async (text) => { window.copied = text; }");
    browser.click("document.querySelector('#body button')");
    assert!(browser.until("window.copied") == payload.as_str());

    browser.open(&format!("http://{}/jobs/new?like={id}", cluster.addr(1)));
    browser.press("Submit");
    browser.until(&shows(".form-error", &format!("Not submitted: job {id} holds the unique key")));
    browser.run("document.querySelector('[name=unique]').value = ''");
    browser.press("Submit");
    browser.until(&shows("#toast", "Job submitted."));
    let copy = browser.url().rsplit('/').next().unwrap().to_owned();
    assert!(copy != id && cluster.json(&["get", &copy])["payload"] == payload.as_str());
}

fn pages_warn_without_a_quorum_and_on_a_frozen_node() {
    let browser = Browser::start();
    let mut cluster = Cluster::start("web stale", 3, &[]);
    browser.open(&format!("http://{}/workers", cluster.addr(1)));
    browser.until("document.querySelector('#warning').textContent === ''");
    cluster.kill(2);
    cluster.kill(3);
    browser.until(&shows("#warning", "No leader"));
    browser.until(&shows("tbody", "Unknown"));
    // A form is never reloaded, so only the heartbeats can update its warning.
    browser.open(&format!("http://{}/jobs/new", cluster.addr(1)));
    browser.until(&shows("#warning", "No leader"));
    cluster.signal(1, "STOP");
    browser.until(&shows("#warning", "is not responding. Data as of"));
    cluster.signal(1, "CONT");
    browser.until(&shows("#warning", "No leader"));
}

fn browser_stall_shows_no_node_warning_and_a_double_click_acts_once() {
    let browser = Browser::start();
    let cluster = Cluster::start("web stall", 1, &[]);
    cluster.ok(&["queue", "limit", "default", "1"]);
    browser.open(&format!("http://{}/queues/default", cluster.addr(1)));
    browser.until("document.querySelector('#warning').textContent === ''");
    // The clock jumps as it does after a stall. The timer fires after the page's next check.
    let stall = "
        const [warning, now] = [document.querySelector('#warning'), performance.now.bind(performance)];
        performance.now = () => now() + 60000;
        return new Promise((resolve) => {
            new MutationObserver(() => resolve(warning.textContent)).observe(warning, { childList: true });
            setTimeout(() => resolve(''), 300);
        });";
    assert_eq!(browser.run(stall), "");

    let clicks = "
        const button = document.querySelector('[data-key^=pause] button');
        const click = (detail) => new MouseEvent('click', { detail, bubbles: true, cancelable: true });
        return [2, 1].map((detail) => button.dispatchEvent(click(detail)));";
    assert_eq!(browser.run(clicks), json!([false, true]), "only a first click submits");
    browser.until("document.querySelector('[data-key^=resume]')");
}
