//! Dialogs and toasts state what the cluster does, and stale forms change nothing.

use std::fs;

use serde_json::{Value, json};

use super::driver::Browser;
use super::shows;
use crate::needs::{BROWSER, Test, tests};
use crate::support::gate::submit;
use crate::support::harness::{Cluster, path_with_raftq, until};
use crate::support::http::call;

const DIALOG: &str = "dialog[open]";

pub(super) fn tests() -> Vec<Test> {
    tests! {
        [BROWSER] => {
            empty_signal_value_needs_its_own_button,
            stale_cron_form_is_rejected_and_keeps_its_values,
            duplicate_does_not_overwrite_the_output_file,
            open_dialog_skips_a_job_that_has_finished_again,
            cancel_dialog_counts_descendants,
            run_now_names_the_holder_of_the_unique_key,
            cancelled_handler_is_not_shown_as_stopped,
            drain_of_a_paused_queue_says_that_nothing_runs,
            quiet_worker_can_be_drained_and_resumed_after_it_stops,
            deleting_a_child_leads_to_a_restart_of_its_parent,
            invalid_fields_are_explained,
            retry_counts_the_dependents_that_it_requeued,
        }
    }
}

fn open(browser: &Browser, cluster: &Cluster, path: &str) {
    browser.open(&format!("http://{}/{path}", cluster.addr(1)));
}

fn set_field(browser: &Browser, selector: &str, value: &str) {
    browser.run(&format!("document.querySelector('{selector}').value = {}", json!(value)));
}

/// Submits a script that runs in the cluster's directory, and can call `raftq`.
fn submit_script(cluster: &Cluster, options: &[&str], script: &str) -> String {
    let (path, dir) = (format!("PATH={}", path_with_raftq()), cluster.dir().to_str().unwrap());
    submit(cluster, &[&["--env", &path, "--chdir", dir], options].concat(), script)
}

/// Waits for a job, and returns it.
fn finished(cluster: &Cluster, id: &str) -> Value {
    cluster.raftq(&["wait", id]);
    cluster.json(&["get", id])
}

fn post(cluster: &Cluster, path: &str, body: &Value) -> Value {
    call(cluster.addr(1), "POST", path, body).json()
}

/// Returns the id of a job's first child, from the job's page.
fn first_child(browser: &Browser) -> String {
    let link = browser.until("document.querySelector('#children td.main a')?.href");
    link.as_str().unwrap().rsplit('/').next().unwrap().to_owned()
}

fn empty_signal_value_needs_its_own_button() {
    let cluster = Cluster::start("web empty value", 1, &[]);
    let browser = Browser::start();
    let script = r#"answer=$(raftq wait-for approval --within 1d) || exit
        test -e fixed && echo "[$answer]""#;
    let [answered, empty] = [(); 2].map(|()| submit_script(&cluster, &[], script));
    // The node must reject the form too, not only the browser.
    let press_unchecked = |label: &str| {
        browser.run("for (const form of document.forms) form.noValidate = true");
        browser.run("document.querySelector('#main').setAttribute('data-owned', '')");
        browser.press(label);
        browser.until(&shows("#toast", "Nothing was sent"));
    };
    open(&browser, &cluster, &format!("jobs/{answered}"));
    browser.until("document.querySelector('#wait [name=signal-value]')?.required");
    press_unchecked("Send");
    cluster.ok(&["send", &answered, "approval", "yes"]);
    assert_eq!(finished(&cluster, &answered)["status"], "failed");

    fs::write(cluster.dir().join("fixed"), "").unwrap();
    open(&browser, &cluster, &format!("jobs/{answered}"));
    let main = "return [...document.querySelectorAll('main .primary')].map((it) => it.textContent)";
    assert_eq!(browser.run(main), json!(["Retry"]));
    press_unchecked("Replace and retry");
    browser.press("Retry");
    browser.until(&shows("#toast", "1 job requeued."));
    cluster.ok(&["wait", &answered]);
    assert_eq!(cluster.ok(&["result", &answered]), "[yes]\n");

    open(&browser, &cluster, &format!("jobs/{empty}"));
    browser.press("Send an empty value");
    cluster.ok(&["wait", &empty]);
    assert_eq!(cluster.ok(&["result", &empty]), "[]\n");
}

fn stale_cron_form_is_rejected_and_keeps_its_values() {
    let cluster = Cluster::start("web stale cron", 1, &[]);
    let browser = Browser::start();
    cluster.ok(&["cron", "add", "c3", "0 3 1 1 *", "--", "echo", "broken"]);
    open(&browser, &cluster, "crons/c3/edit");
    cluster.ok(&["cron", "add", "c3", "0 4 1 1 *", "--replace", "--", "echo", "fixed"]);
    set_field(&browser, "[name=priority]", "9");
    browser.press("Save");
    browser.until(&shows(".form-error", "has changed since this form was opened"));
    assert_eq!(browser.run("return document.querySelector('[name=priority]').value"), "9");
    assert_eq!(cluster.json(&["cron", "show", "c3"])["spec"], "0 4 1 1 *");

    // A pause does not change the definition.
    open(&browser, &cluster, "crons/c3/edit");
    cluster.ok(&["cron", "pause", "c3"]);
    set_field(&browser, "[name=priority]", "9");
    browser.press("Save");
    browser.until(&shows("#toast", "Cron c3 saved."));
    assert_eq!(cluster.json(&["cron", "show", "c3"])["command"], json!(["echo", "fixed"]));
}

fn duplicate_does_not_overwrite_the_output_file() {
    let cluster = Cluster::start("web copy files", 1, &[]);
    let browser = Browser::start();
    let files = ["--stdout", "report.txt", "--stderr", "{id}.err"];
    let id = submit_script(&cluster, &files, "echo original");
    cluster.ok(&["wait", &id]);
    open(&browser, &cluster, &format!("jobs/new?like={id}"));
    let form = browser.run("return document.querySelector('main form').innerText");
    set_field(&browser, "[name=line]", "echo copy");
    browser.press("Submit");
    browser.until(&shows("#toast", "Job submitted."));
    let copy = browser.url().rsplit('/').next().unwrap().to_owned();
    cluster.ok(&["wait", &copy]);
    assert_eq!(fs::read_to_string(cluster.dir().join("report.txt")).unwrap(), "original\n");
    assert!(form.as_str().unwrap().contains("Not copied: the stdout file report.txt"), "{form}");
    assert_eq!(cluster.ok(&["result", &copy]), "copy\n");
    assert!(cluster.dir().join(format!("{copy}.err")).exists());
}

fn open_dialog_skips_a_job_that_has_finished_again() {
    let cluster = Cluster::start("web stale dialog", 1, &[]);
    let browser = Browser::start();
    let script = "if test -e other; then echo card declined; else echo disk full; fi; false";
    let [changed, same] = [(); 2].map(|()| submit_script(&cluster, &[], script));
    cluster.raftq(&["wait", &changed, &same]);
    let fail_again = || {
        cluster.ok(&["dead", "retry", &changed]);
        finished(&cluster, &changed)["attempt"].clone()
    };
    open(&browser, &cluster, "failed");
    browser.press("Retry 2 jobs\u{2026}");
    browser.until(&shows(DIALOG, "Retry 2 jobs?"));
    fs::write(cluster.dir().join("other"), "").unwrap();
    fail_again();
    browser.press("Retry 2 jobs");
    browser.until(&shows("#toast", &format!("1 job requeued. 1 job skipped: job {changed}")));
    assert_eq!([&changed, &same].map(|id| finished(&cluster, id)["attempt"].clone()), [2, 2]);

    for (page, ask, confirm, place) in [
        ("", Some("Delete\u{2026}"), "Delete 1 job", "#toast"),
        ("/edit", None, "Save and retry", ".form-error"),
    ] {
        open(&browser, &cluster, &format!("jobs/{changed}{page}"));
        if let Some(ask) = ask {
            browser.press(ask);
            browser.until(&shows(DIALOG, confirm));
        }
        let attempt = fail_again();
        browser.press(confirm);
        browser.until(&shows(place, "has finished again"));
        assert_eq!(finished(&cluster, &changed)["attempt"], attempt);
    }
}

fn cancel_dialog_counts_descendants() {
    let cluster = Cluster::start("web cancel parent", 1, &[]);
    let browser = Browser::start();
    let parent = submit_script(&cluster, &[], "raftq call part --within 1d -- sleep 600");
    open(&browser, &cluster, &format!("jobs/{parent}"));
    let child = first_child(&browser);
    browser.press("Cancel\u{2026}");
    browser.until(&shows(DIALOG, "also cancels 1 unfinished descendant."));
    browser.press("Cancel 1 job");
    assert_eq!(finished(&cluster, &child)["status"], "cancelled");
}

fn run_now_names_the_holder_of_the_unique_key() {
    let cluster = Cluster::start("web cron key", 1, &[]);
    let browser = Browser::start();
    cluster.ok(&["cron", "add", "sync", "@yearly", "--unique", "k", "--", "sleep", "600"]);
    let holder = cluster.ok(&["cron", "trigger", "sync"]);
    open(&browser, &cluster, "crons/sync");
    browser.press("Run now");
    browser.until(&shows("#toast", &format!("Not submitted: job {} holds", holder.trim())));
    assert!(browser.url().ends_with("/crons/sync"));
}

/// The worker acts as Python's does for a thread that goes on: it reports the attempt anyway.
fn cancelled_handler_is_not_shown_as_stopped() {
    let cluster = Cluster::start("web busy thread", 1, &["--slots", "0"]);
    let browser = Browser::start();
    let job = ["submit", "--queue", "q", "--lease", "1h", "--payload", "x"];
    let id = cluster.ok(&job).trim().to_owned();
    let fence = until("an attempt", || {
        let start = post(&cluster, "workers/w:register", &json!({"queues": ["q"]}));
        let reserve = json!({"incarnation": start["incarnation"], "wait": "1s"});
        Some(post(&cluster, "workers/w:reserve", &reserve)["jobs"].get(0)?["fence"].clone())
    });
    open(&browser, &cluster, &format!("jobs/{id}"));
    browser.press("Cancel\u{2026}");
    browser.until(&shows(DIALOG, "such as a busy Python thread, keeps running"));
    browser.press("Cancel 1 job");
    browser.until(&shows("#stopping", "has not yet confirmed"));
    let report = json!({"jobs": [{"id": id, "fence": fence, "error": "stopped"}]});
    post(&cluster, "workers/w:report", &report);
    browser.until("!document.querySelector('#stopping')");
    browser.until(&shows("#error", "may still be running"));
}

fn drain_of_a_paused_queue_says_that_nothing_runs() {
    let cluster = Cluster::start("web paused drain", 1, &[]);
    let browser = Browser::start();
    cluster.ok(&["submit", "--queue", "q", "--payload", "x"]);
    cluster.ok(&["queue", "pause", "q"]);
    open(&browser, &cluster, "queues/q");
    browser.press("Drain\u{2026}");
    browser.until(&shows(DIALOG, "its pending jobs do not start"));
    assert_eq!(browser.run(&format!("return {}", shows(DIALOG, "still run"))), false);
    browser.press("Drain queue q");
    browser.until(&shows("#toast", "is draining but paused"));
    browser.press("Resume and end drain");
    browser.until(&shows("#toast", "Its drain has ended"));

    browser.press("Drain\u{2026}");
    browser.until(&shows(DIALOG, "Its existing jobs still run."));
    browser.press("Drain queue q");
    browser.until(&shows(".title", "Draining"));
    browser.press("Pause");
    browser.until(&shows(".title", "Paused"));
}

fn quiet_worker_can_be_drained_and_resumed_after_it_stops() {
    let cluster = Cluster::start("web quiet worker", 1, &[]);
    let browser = Browser::start();
    post(&cluster, "workers/w:register", &json!({"queues": ["q"]}));
    for worker in ["node-1", "w"] {
        cluster.ok(&["worker", "quiet", worker]);
    }
    open(&browser, &cluster, "workers");
    browser.click("document.querySelector('tr[data-key=node-1] [value=drain-worker]')");
    browser.until(&shows(DIALOG, "it does not exit"));
    browser.press("Drain worker node-1");
    browser.until(&shows("tr[data-key=node-1]", "Draining"));

    browser.until(&shows("tr[data-key=w]", "Lost Quiet"));
    browser.click("document.querySelector('tr[data-key=w] [value=resume-worker]')");
    browser.until(&shows("#toast", "accepts jobs when it starts again"));
    browser.until(&format!("!{}", shows("tr[data-key=w]", "Quiet")));
}

fn deleting_a_child_leads_to_a_restart_of_its_parent() {
    let cluster = Cluster::start("web lost child", 1, &[]);
    let browser = Browser::start();
    let script = r#"raftq call part --within 1d -- test -e "$PWD/fixed""#;
    let parent = submit_script(&cluster, &[], script);
    assert_eq!(finished(&cluster, &parent)["status"], "failed");
    open(&browser, &cluster, &format!("jobs/{parent}"));
    open(&browser, &cluster, &format!("jobs/{}", first_child(&browser)));
    // Only the parent's retry can repair the child.
    assert_eq!(browser.run("return document.querySelector('[value=retry]')"), Value::Null);
    browser.press("Delete\u{2026}");
    browser.until(&shows(DIALOG, "can then only be restarted"));
    browser.press("Delete 1 job");
    browser.until(&shows("#toast", "1 job deleted."));

    fs::write(cluster.dir().join("fixed"), "").unwrap();
    cluster.ok(&["dead", "retry", &parent]);
    assert_eq!(finished(&cluster, &parent)["status"], "failed");
    open(&browser, &cluster, &format!("jobs/{parent}"));
    browser.until(&shows("#lost-child", "Restart this job instead"));
    browser.click("document.querySelector('.primary[value=restart]')");
    browser.press("Restart 1 job");
    browser.until(&shows(".title .badge", "Completed"));
}

fn invalid_fields_are_explained() {
    let cluster = Cluster::start("web bad fields", 1, &[]);
    let browser = Browser::start();
    cluster.ok(&["queue", "limit", "default", "1", "--per-group", "--ordered"]);
    open(&browser, &cluster, "queues/default");
    set_field(&browser, "[data-key=group-limit] [name=value]", "none");
    browser.click("document.querySelector('button[value=group-limit]')");
    browser.until(&shows("#toast", "untick Ordered"));

    open(&browser, &cluster, "new-cron");
    for (name, value) in [("cron", "my cron"), ("spec", "@daily"), ("line", "true")] {
        set_field(&browser, &format!("main [name={name}]"), value);
    }
    browser.press("Add cron");
    browser.until(&shows(".form-error", "Invalid cron name: a name is 1 to 64"));
}

fn retry_counts_the_dependents_that_it_requeued() {
    let cluster = Cluster::start("web partial retry", 1, &[]);
    let browser = Browser::start();
    let script = r#"answer=$(raftq wait-for go --within 1d) || exit; test "$answer" = yes"#;
    let id = submit_script(&cluster, &[], script);
    let free = submit(&cluster, &["--after", &id], "true");
    let blocked = submit(&cluster, &["--after", &id, "--unique", "k"], "true");
    cluster.ok(&["send", &id, "go", "no"]);
    cluster.raftq(&["wait", &free, &blocked]);
    submit(&cluster, &["--unique", "k", "--in", "1h"], "true");
    open(&browser, &cluster, &format!("jobs/{id}"));
    set_field(&browser, "#replace [name=signal-value]", "yes");
    browser.press("Replace and retry");
    browser.until(&shows("#toast", "Job requeued, with 1 dependent. 1 job skipped"));
    cluster.ok(&["wait", &free]);
}
