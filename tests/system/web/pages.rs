//! The web pages without JavaScript: links resolve, buttons work, and user text is escaped.

use std::collections::{BTreeSet, VecDeque};
use std::process::Command;

use serde_json::Value;

use crate::support::harness::{Cluster, path_with_raftq, until};
use crate::support::http::{self, get};
use crate::support::pages::{HOSTILE, PAGES, http_query, write_everywhere};

#[test]
fn user_text_is_always_escaped() {
    let cluster = Cluster::start("web hostile", 1, &[]);
    let ids = write_everywhere(&cluster);
    let mut pages: Vec<String> = PAGES.iter().map(ToString::to_string).collect();
    pages.extend(ids.iter().map(|id| format!("/jobs/{id}")));
    pages.extend(ids.iter().map(|id| format!("/jobs/new?like={id}")));
    pages.extend(ids.iter().map(|id| format!("/jobs/{id}/edit")));
    pages.extend(["/crons/hostile?env=show", "/crons/hostile/edit"].map(String::from));
    let query: String = http_query(HOSTILE);
    pages.extend(
        ["text", "queue", "since", "find", "at", "cause", "time", "group", "cron", "batch", "meta"]
            .map(|name| format!("/jobs?{name}={query}")),
    );
    pages.extend([
        format!("/jobs?meta=task%3D{query}"),
        format!("/log?queue={query}"),
        format!("/{query}"),
        format!("/ui/{query}/{query}"),
    ]);
    let mut told = 0;
    for page in pages {
        let answer = get(cluster.addr(1), &page);
        let text = answer.text();
        assert!(!text.contains("<img") && !text.contains("<script>"), "{page}: {text}");
        told += usize::from(text.contains("&lt;img src=x onerror="));
        let policy = answer.header("content-security-policy").unwrap();
        assert!(policy.starts_with("default-src 'none'"), "{page}: {policy}");
        assert_eq!(answer.header("x-content-type-options"), Some("nosniff"), "{page}");
    }
    assert!(told >= 10, "{told} pages have shown the text");
    let retrying = get(cluster.addr(1), &format!("/jobs/{}", ids[4])).text();
    for place in ["class=\"task\">", "<bdi>", "data-follow tabindex=\"0\">", "class=\"summary\">"] {
        assert!(retrying.contains(&format!("{place}&lt;img")), "{place}: {retrying}");
    }
    let asked = post(cluster.addr(1), &format!("ask=run-now&id={}", ids[4])).text();
    assert!(asked.contains("&lt;img") && !asked.contains("<img"), "{asked}");
    // Job output is served as plain text, even if it looks like HTML.
    let output = get(cluster.addr(1), &format!("/api/v1/jobs/{}/output", ids[1]));
    assert!(output.text().contains(HOSTILE), "{}", output.text());
    assert!(output.header("content-type").unwrap().starts_with("text/plain"));
    assert!(output.header("content-security-policy").unwrap().contains("sandbox"));
}

/// Returns the links of a page as absolute paths.
pub(super) fn links(page: &str, text: &str) -> Vec<String> {
    let found = text.split("<a ").skip(1).filter_map(|rest| {
        let (tag, _) = rest.split_once('>')?;
        let (_, link) = tag.split_once("href=\"")?;
        Some(link.split(['"', '#']).next().unwrap().replace("&amp;", "&"))
    });
    let folder = &page[..=page.split('?').next().unwrap().rfind('/').unwrap()];
    let whole = |link: String| match link {
        link if link.starts_with('?') => format!("{}{link}", page.split('?').next().unwrap()),
        link if link.starts_with("../") => format!("/{}", link.trim_start_matches("../")),
        link if link == "./" => folder.to_owned(),
        link => format!("{folder}{link}"),
    };
    let found = found.filter(|link| !link.contains("://") && !link.is_empty());
    found.map(whole).map(|link| link.replacen("/./", "/", 1)).collect()
}

#[test]
fn every_link_resolves_on_current_and_historical_pages() {
    let cluster = Cluster::start("web links", 3, &[]);
    cluster.ok(&["submit", "--wait", "--", "true"]);
    cluster.raftq(&["submit", "--wait", "--queue", "mail", "--", "false"]);
    cluster.ok(&["cron", "add", "..", "@hourly", "--env", "A=b", "--", "true"]);
    let batch = cluster.ok(&["batch", "open", "--", "true"]);
    cluster.ok(&["cron", "trigger", ".."]);
    let member =
        ["submit", "--wait", "--group", "a & b", "--meta", "a=#?", "--in-batch", batch.trim()];
    cluster.ok(&[&member[..], &["--", "true"]].concat());
    until("node 2 has every job", || {
        get(cluster.addr(2), "/jobs").text().contains(batch.trim()).then_some(())
    });
    let mut seen: BTreeSet<String> = BTreeSet::new();
    let mut open: VecDeque<String> = PAGES.iter().map(ToString::to_string).collect();
    while let Some(page) = open.pop_front() {
        if seen.len() > 300 || !seen.insert(page.clone()) {
            continue;
        }
        let answer = get(cluster.addr(2), &page);
        assert!(answer.status == 200, "{page}: {} {}", answer.status, answer.text());
        if answer.header("content-type").unwrap().starts_with("text/html") {
            open.extend(links(&page, &answer.text()));
        }
    }
    assert!(seen.len() > 40, "{seen:?}");
    assert!(seen.iter().any(|page| page.contains("at=")), "the past is linked");
}

#[test]
fn historical_page_shows_the_jobs_at_that_index() {
    let cluster = Cluster::start("web past", 1, &["--slots", "1"]);
    for number in 0..5 {
        cluster.ok(&["submit", "--wait", "--", "echo", &number.to_string()]);
    }
    let last = cluster.json(&["cluster", "status"])["commit_index"].as_u64().unwrap();
    for index in (4..=last).step_by(3) {
        let at = index.to_string();
        let lines = cluster.ok(&["list", "--at-index", &at, "--json"]);
        let jobs: Vec<Value> =
            lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let page = get(cluster.addr(1), &format!("/jobs?at={at}")).text();
        let rows: Vec<&str> = page.split("<tr data-key=\"").skip(1).collect();
        assert_eq!(rows.len(), jobs.len(), "entry {at}");
        for (row, job) in rows.iter().rev().zip(&jobs) {
            assert!(row.starts_with(job["id"].as_str().unwrap()), "entry {at}");
            assert!(row.contains(job["status"].as_str().unwrap()), "entry {at}: {row}");
        }
        assert!(!page.contains("method=\"post\""), "nobody changes the past");
    }
}

#[test]
fn equivalent_cli_commands_shown_on_pages_succeed() {
    let cluster = Cluster::start("web commands", 1, &[]);
    let addr = cluster.addr(1);
    let id = cluster.ok(&["submit", "--queue", "mail", "--in", "1h", "--", "true"]);
    let at = cluster.json(&["cluster", "status"])["commit_index"].to_string();
    let job = format!("/jobs/{}?", id.trim());
    for (page, flag) in [
        ("/failed?", "--status=failed"),
        ("/jobs?status=scheduled&text=--all+it%27s&since=1h&", "--text="),
        (job.as_str(), "--at-index="),
        ("/queues?", "--at-index="),
        ("/workers?", "--at-index="),
        ("/crons?", "cron list"),
        ("/cluster?", "cluster status"),
        ("/log?queue=mail&", "--queue=mail"),
    ] {
        let text = get(addr, &format!("{page}at={at}")).text().replace("&amp;", "&");
        let (_, commands) = text.split_once("id=\"equivalent\"").expect(page);
        let between = |start: &str, end: &str| {
            commands.split_once(start).unwrap().1.split_once(end).unwrap().0
        };
        let line = between("<pre>", "</pre>");
        assert!(line.contains(flag), "{line}");
        let limit = if line.starts_with("raftq watch") { " --limit 1" } else { "" };
        let output = Command::new("sh")
            .args(["-c", &format!("{line}{limit}")])
            .env("PATH", path_with_raftq())
            .env("RAFTQ_ADDRS", addr)
            .env("XDG_CONFIG_HOME", cluster.settings())
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        let path = between(&format!("curl '<span data-base>http://{addr}/</span>"), "'</pre>");
        let answer = get(addr, &format!("/{path}"));
        assert!(answer.status == 200, "{path}: {}", answer.text());
    }
}

#[test]
fn buttons_work_without_javascript() {
    let cluster = Cluster::start("web forms", 1, &[]);
    let addr = cluster.addr(1);
    let act = |body: &str| {
        let headers = [
            "Content-Type: application/x-www-form-urlencoded",
            &*format!("Referer: http://{addr}/jobs?queue=q"),
        ];
        http::request(addr, "POST", "/do", &headers, body)
    };
    let submitted = act("do=submit&line=echo+%24%28%28+40+%2B+2+%29%29&queue=q");
    let id = submitted.header("location").unwrap().strip_prefix("jobs/").unwrap().to_owned();
    assert_eq!(cluster.raftq(&["wait", &id]).status.code(), Some(0));
    assert_eq!(cluster.json(&["get", &id])["output"], "42\n");
    let held: Vec<String> = (0..12)
        .map(|_| cluster.ok(&["submit", "--queue", "q", "--in", "1h", "--", "true"]).trim().into())
        .collect();
    let short = format!("{}%E2%80%A6{}", &id[..8], &id[28..]);
    let dashed =
        format!("{}-{}-{}-{}-{}", &id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]);
    for text in [&id, &short, &dashed, &id.to_uppercase()] {
        let found = get(addr, &format!("/jobs?find=+{text}"));
        assert_eq!(found.header("location"), Some(&*format!("jobs/{id}?")), "{text}");
    }
    let wrong = get(addr, "/jobs?queue=q&since=soon");
    assert!(wrong.status == 400 && wrong.text().contains("name=\"queue\" value=\"q\""));
    let back = act(&format!("do=cancel&id={}&id={}", held[0], held[1]));
    assert_eq!(back.header("location"), Some(&*format!("http://{addr}/jobs?queue=q")));
    assert_eq!(cluster.json(&["get", &held[1]])["status"], "cancelled");

    // The action applies only to jobs that matched the filter at that entry.
    let entry = cluster.json(&["cluster", "status"])["commit_index"].to_string();
    let later = cluster.ok(&["submit", "--queue", "q", "--in", "1h", "--", "true"]);
    let fields = format!("filter=status%3Dpending%26queue%3Dq&entry={entry}");
    let asked = act(&format!("all=cancel&{fields}")).text();
    assert!(asked.contains("Cancel 10 jobs?"), "{asked}");
    assert_eq!(act(&format!("do=cancel&{fields}&confirmed=yes")).status, 303);
    assert_eq!(cluster.json(&["get", &held[11]])["status"], "cancelled");
    assert_eq!(cluster.json(&["get", later.trim()])["status"], "pending");

    let nothing = act(&format!("all=purge&{fields}"));
    assert!(nothing.status == 400 && nothing.text().contains("Only finished jobs can be deleted"));

    // The form stores a relative time as an absolute time.
    let page = get(addr, "/jobs?since=10m&queue=q").text();
    let (_, filter) = page.split_once("name=\"filter\" value=\"").unwrap();
    assert!(filter.starts_with("queue=q&amp;since=20"), "{}", &filter[..80]);

    for (body, queue) in [("do=pause&queue=q", "paused_ms"), ("do=limit&queue=q&value=3", "limit")]
    {
        assert_eq!(act(body).status, 303, "{body}");
        let queues = cluster.ok(&["queue", "list", "--json"]);
        let queue_now: Value = serde_json::from_str(queues.lines().next().unwrap()).unwrap();
        assert!(!queue_now[queue].is_null(), "{queues}");
    }
    for (body, said) in [
        ("do=cancel", "No jobs are selected"),
        ("do=dance", "Unknown action"),
        ("do=limit&queue=q&value=many", "or none"),
        ("do=pause&queue=a+b", "queue=a b"),
        ("do=retry&id=00000000000000000000000000000000", "No such job"),
        ("", "`do` is required"),
    ] {
        let answer = act(body);
        assert!(answer.status >= 400 && answer.text().contains(said), "{body}: {}", answer.text());
    }
}

pub(super) fn post(addr: &str, form: &str) -> http::Answer {
    http::request(addr, "POST", "/do", &["Content-Type: application/x-www-form-urlencoded"], form)
}

/// Returns the keys of a page's table rows.
pub(super) fn rows(addr: &str, page: &str) -> Vec<String> {
    let text = get(addr, page).text();
    let rows = text.split("<tr data-key=\"").skip(1);
    rows.map(|row| row.split('"').next().unwrap().to_owned()).collect()
}

#[test]
fn jobs_are_found_by_state_error_relation_and_time() {
    let cluster = Cluster::start("web search", 1, &[]);
    let addr = cluster.addr(1);
    let submit = |args: &[&str]| cluster.ok(&[&["submit"], args].concat()).trim().to_owned();
    let batch = cluster.ok(&["batch", "open", "--", "true"]).trim().to_owned();
    let ready = submit(&["--payload", "x", "--in-batch", &batch]);
    let scheduled = submit(&["--in", "1h", "--env", "KEY=hunter2", "--", "true"]);
    let blocked = submit(&["--after", &scheduled, "--", "true"]);
    let retrying = submit(&["--retries", "1", "--backoff", "20m", "--", "false"]);
    let fail =
        |user| submit(&["--", "sh", "-c", "echo 550 no mail''box $0@a.example; false", user]);
    let (ann, bob) = (fail("ann"), fail("bob"));
    cluster.raftq(&["wait", &ann, &bob]);
    until("the first attempt fails", || {
        (cluster.json(&["get", &retrying])["attempt"] == 2).then_some(())
    });
    let cause = "550 no mailbox * (exit code 1)";
    for (page, expected) in [
        ("/jobs?status=ready".to_owned(), vec![&*ready]),
        ("/jobs?status=scheduled".into(), vec![&*scheduled]),
        ("/jobs?status=retrying".into(), vec![&*retrying]),
        ("/jobs?status=blocked".into(), vec![&*blocked, &*batch]),
        ("/jobs?text=MAILBOX+ann".into(), vec![&*ann]),
        (format!("/jobs?cause={}", http_query(cause)), vec![&*bob, &*ann]),
        (format!("/jobs/{scheduled}"), vec![&*blocked]),
        (format!("/jobs/{blocked}"), vec![&*scheduled]),
        (format!("/batches/{batch}"), vec![&*batch, &*ready]),
    ] {
        assert_eq!(rows(addr, &page), expected, "{page}");
    }
    assert!(get(addr, "/failed").text().contains(r#"name="ask" value="retry">Retry 2 jobs"#));
    let entry = &cluster.json(&["cluster", "status"])["commit_index"];
    let question = post(addr, &format!("ask=retry&like={ann}&entry={entry}")).text();
    assert!(question.contains("Retry 2 jobs?"), "{question}");
    assert_eq!(cluster.json(&["get", &ann])["status"], "failed");
    // No worker serves the payload, and two jobs have failed.
    assert!(get(addr, "/").text().contains("1 problem and 1 warning"));
    assert!(!get(addr, &format!("/jobs/{scheduled}")).text().contains("hunter2"));
    assert!(get(addr, &format!("/jobs/{scheduled}?env=show")).text().contains("hunter2"));

    // A time selects the last entry before it.
    let created = cluster.json(&["get", &blocked])["created_ms"].as_u64().unwrap();
    let time = raftq::format::times::written(raftq::types::Millis(created));
    let redirect = get(addr, &format!("/jobs?queue=default&time={time}"));
    let past = rows(addr, &format!("/jobs{}", redirect.header("location").unwrap()));
    let was_submitted =
        |id: &&String| cluster.json(&["get", id])["created_ms"].as_u64() <= Some(created);
    assert_eq!(
        past.iter().collect::<Vec<_>>(),
        rows(addr, "/jobs").iter().filter(was_submitted).collect::<Vec<_>>()
    );
}

#[test]
fn run_now_selects_jobs_by_group_and_metadata() {
    let cluster = Cluster::start("web groups", 1, &[]);
    let addr = cluster.addr(1);
    let submit = |group: &str, task: &str| {
        let args = ["submit", "--in", "1h", "--group", group, "--meta", task, "--meta", "v=1"];
        cluster.ok(&[&args[..], &["--payload", "x"]].concat()).trim().to_owned()
    };
    let other = submit("a", "task=charge");
    let (charge, refund) = (submit("b c", "task=charge"), submit("b c", "task=refund"));
    assert_eq!(rows(addr, "/queues/default")[..2], ["b c", "a"]);
    assert_eq!(rows(addr, "/jobs?text=refund"), [&*refund]);
    let filter = "group=b+c&meta=task%3Dcharge&meta=v%3D1";
    assert_eq!(rows(addr, &format!("/jobs?{filter}")), [&*charge]);

    // The bulk action and the copied command have every term.
    let page = get(addr, &format!("/jobs?{filter}")).text();
    assert!(page.contains(&format!("name=\"filter\" value=\"{}\"", filter.replace('&', "&amp;"))));
    assert!(page.replace('\'', "").contains("--group=b c --meta=task=charge --meta=v=1"), "{page}");
    let entry = cluster.json(&["cluster", "status"])["commit_index"].to_string();
    let fields = format!("filter={}&entry={entry}", http_query(filter));
    assert!(post(addr, &format!("all=run-now&{fields}")).text().contains("Run 1 job now?"));
    assert_eq!(post(addr, &format!("do=run-now&{fields}&confirmed=yes")).status, 303);
    assert_eq!(rows(addr, "/jobs?status=ready"), [&*charge]);
    assert_eq!(post(addr, &format!("ask=run-now&id={charge}")).status, 400);
    assert_eq!(post(addr, &format!("do=run-now&id={other}")).status, 303);
    assert_eq!(rows(addr, "/jobs?status=scheduled"), [&*refund]);

    for (form, status, is_ordered) in [
        ("do=group-limit&value=1&ordered=on", 303, true),
        ("do=group-limit&value=none&ordered=on", 400, true),
        ("do=group-rate&value=5/1m", 303, true),
        ("do=remove-group-limit", 303, false),
    ] {
        assert_eq!(post(addr, &format!("{form}&queue=default")).status, status, "{form}");
        let page = get(addr, "/queues/default").text();
        assert_eq!(page.contains("name=\"ordered\" checked"), is_ordered, "{form}");
    }
    assert!(get(addr, "/queues").text().contains("rate 5/1m per group"));
}

#[test]
fn cron_page_shows_runs_and_a_failing_state_until_a_run_completes() {
    let cluster = Cluster::start("web failing cron", 1, &[]);
    let addr = cluster.addr(1);
    cluster.ok(&["cron", "add", "tidy", "@yearly", "--", "sh", "-c", "echo disk full; false"]);
    let run = || {
        let redirect = post(addr, "do=trigger&cron=tidy");
        let id = redirect.header("location").unwrap().strip_prefix("jobs/").unwrap().to_owned();
        cluster.raftq(&["wait", &id]);
        id
    };
    let has = |page: &str, text: &str| get(addr, page).text().contains(text);
    let (first, second) = (run(), run());
    assert_eq!(rows(addr, "/crons/tidy"), [&*second, &*first]);
    assert_eq!(rows(addr, "/jobs?cron=tidy"), [&*second, &*first]);
    assert_eq!(rows(addr, "/jobs?text=tidy"), [&*second, &*first]);
    assert!(has(&format!("/jobs/{first}"), "../crons/tidy\""));
    assert!(has(&format!("/jobs/{first}"), "../crons/tidy/edit"));
    assert!(has("/crons/tidy", "The last 2 runs failed"));
    assert_eq!(post(addr, &format!("do=purge&id={second}")).status, 303);
    assert!(has("/", "2 times in a row") && has("/crons", "Failing"));
    assert_eq!(post(addr, "do=edit-cron&cron=tidy&spec=@yearly&line=true").status, 303);
    assert!(!has(&format!("/jobs/{}", run()), "tidy/edit"));
    assert!(!has("/", "in a row") && !has("/crons", "Failing"));
}

/// Returns what a browser would send for the job's fields of a form that was not edited.
fn job_fields(addr: &str, page: &str) -> String {
    let text = get(addr, page).text().replace("&quot;", "\u{1}");
    let (_, fields) = text.split_once("Command or payload").unwrap();
    let pairs = fields.split(" name=\"").skip(1).filter_map(|rest| {
        let (name, rest) = rest.split_once('"')?;
        let value = match name {
            "line" | "options" => rest.split_once('>')?.1.split_once('<')?.0.trim_start(),
            _ => rest.strip_prefix(" value=\"")?.split_once('"')?.0,
        };
        Some(format!("&{name}={}", http_query(&value.replace('\u{1}', "\""))))
    });
    pairs.collect()
}

#[test]
fn duplicating_a_job_and_editing_a_cron_keep_what_was_not_edited() {
    let cluster = Cluster::start("web copies", 1, &[]);
    let addr = cluster.addr(1);
    let options = "--chdir / --meta task=007 --keep-output 1MiB --final-codes 2,65 --retries 2";
    let mut args: Vec<&str> = options.split(' ').collect();
    args.extend(["--lease", "10m", "--group", " 42", "--", "echo", "a b"]);
    let unique = ["--unique", "k", "--unique-until", "started"];

    let id = cluster.ok(&[&["submit"], &unique[..], &args].concat());
    cluster.ok(&["wait", id.trim()]);
    let fields = job_fields(addr, &format!("/jobs/new?like={}", id.trim()));
    let copy = post(addr, &format!("do=submit&like={}{fields}", id.trim()));
    let copy = copy.header("location").unwrap().strip_prefix("jobs/").unwrap();
    let (original, copy) = (cluster.json(&["get", id.trim()]), cluster.json(&["get", copy]));
    for key in
        ["command", "group", "meta", "keep_output", "final_codes", "unique_until", "lease_ms"]
    {
        assert!(!original[key].is_null() && copy[key] == original[key], "{key}: {copy}");
    }

    cluster.ok(&[&["cron", "add", "tidy", "@hourly", "--on-failure", "true"], &args[..]].concat());
    assert!(get(addr, "/crons").text().contains("echo 'a b'"));
    let before = cluster.json(&["cron", "show", "tidy"]);
    let form = format!("cron=tidy&spec=@daily{}", job_fields(addr, "/crons/tidy/edit"));
    assert!(post(addr, &format!("do=add-cron&{form}")).text().contains("already exists: edit it"));
    assert_eq!(post(addr, &format!("do=edit-cron&{form}")).header("location"), Some("crons/tidy"));
    let after = cluster.json(&["cron", "show", "tidy"]);
    assert_eq!(after["spec"], "@daily");
    assert_eq!([&after["command"], &after["options"]], [&before["command"], &before["options"]]);
}

#[test]
fn token_sees_only_the_buttons_that_it_may_use() {
    let cluster = Cluster::start("web roles", 1, &[]);
    let id = cluster.ok(&["submit", "--", "false"]).trim().to_owned();
    cluster.raftq(&["wait", &id]);
    cluster.ok(&["cron", "add", "tidy", "@hourly", "--", "true"]);
    let job = format!("/jobs/{id}");
    for (role, expected) in [("reader", vec![]), ("submitter", vec!["cancel", "retry", "run-now"])]
    {
        let token = cluster.ok(&["token", "add", role, "--role", role]);
        let header = format!("Authorization: Bearer {}", token.trim());
        let mut actions = BTreeSet::new();
        for page in PAGES.into_iter().chain([&*job, "/crons/tidy"]).filter(|it| !it.contains("new"))
        {
            let answer = http::request(cluster.addr(1), "GET", page, &[&header], "");
            assert_eq!(answer.status, 200, "{role} {page}");
            for button in answer.text().split("<button").skip(1) {
                let value = button.split('>').next().unwrap().split("value=\"").nth(1);
                actions.extend(value.map(|value| value.split('"').next().unwrap().to_owned()));
            }
        }
        assert_eq!(actions.into_iter().collect::<Vec<_>>(), expected, "{role}");
    }

    // The pages show all queues, so a token that is limited to some gets none of them.
    let token = cluster.ok(&["token", "add", "shop", "--role", "submitter", "--queue", "default"]);
    let header = format!("Authorization: Bearer {}", token.trim());
    let (body, batch) = (format!("{job}/body"), format!("/batches/{id}"));
    for page in PAGES.into_iter().chain([&*job, &*body, &*batch, "/crons/tidy", "/ui/live"]) {
        let answer = http::request(cluster.addr(1), "GET", page, &[&header], "");
        assert_eq!(answer.status, 403, "{page}");
    }
    let form = format!("ask=purge&id={id}");
    assert_eq!(http::request(cluster.addr(1), "POST", "/do", &[&header], &form).status, 403);
}
