//! The web pages without JavaScript: links resolve, buttons work, and user text is escaped.

use std::collections::{BTreeSet, VecDeque};

use serde_json::Value;

use crate::support::harness::{Cluster, until};
use crate::support::http::{self, get};
use crate::support::pages::{HOSTILE, PAGES, http_query, write_everywhere};

#[test]
fn text_of_users_is_never_markup() {
    let cluster = Cluster::start("web hostile", 1, &[]);
    let ids = write_everywhere(&cluster);
    let mut pages: Vec<String> = PAGES.iter().map(ToString::to_string).collect();
    pages.extend(ids.iter().map(|id| format!("/jobs/{id}")));
    pages.extend(ids.iter().map(|id| format!("/jobs/new?like={id}")));
    pages.extend(["/crons/hostile?env=show", "/crons/hostile/edit"].map(String::from));
    let query: String = http_query(HOSTILE);
    pages.extend(
        ["text", "queue", "since", "find", "at", "cause", "time"]
            .map(|name| format!("/jobs?{name}={query}")),
    );
    pages.extend([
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
    // Job output is served as plain text, even if it looks like HTML.
    let output = get(cluster.addr(1), &format!("/api/v1/jobs/{}/output", ids[1]));
    assert!(output.text().contains(HOSTILE), "{}", output.text());
    assert!(output.header("content-type").unwrap().starts_with("text/plain"));
    assert!(output.header("content-security-policy").unwrap().contains("sandbox"));
}

/// Returns the links of a page as absolute paths.
fn links(page: &str, text: &str) -> Vec<String> {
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
fn every_link_leads_to_a_page_now_and_in_the_past() {
    let cluster = Cluster::start("web links", 3, &[]);
    cluster.ok(&["submit", "--wait", "--", "true"]);
    cluster.raftq(&["submit", "--wait", "--queue", "mail", "--", "false"]);
    cluster.ok(&["cron", "add", "..", "@hourly", "--env", "A=b", "--", "true"]);
    let batch = cluster.ok(&["batch", "open", "--", "true"]);
    cluster.ok(&["submit", "--wait", "--in-batch", batch.trim(), "--", "true"]);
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
fn page_of_the_past_shows_the_jobs_that_there_were() {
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
fn buttons_work_without_the_script() {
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

fn post(addr: &str, form: &str) -> http::Answer {
    http::request(addr, "POST", "/do", &["Content-Type: application/x-www-form-urlencoded"], form)
}

/// Returns the keys of a page's table rows.
fn rows(addr: &str, page: &str) -> Vec<String> {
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
    assert!(get(addr, "/failed").text().contains("Retry 2 jobs"));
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
fn editing_a_cron_keeps_what_was_not_edited() {
    let cluster = Cluster::start("web cron", 1, &[]);
    let addr = cluster.addr(1);
    cluster.ok(&["cron", "add", "tidy", "@hourly", "--chdir", "/", "--", "echo", "a b"]);
    assert!(get(addr, "/crons").text().contains("echo 'a b'"));
    assert!(get(addr, "/crons/tidy/edit").text().contains("&quot;chdir&quot;: &quot;/&quot;"));
    let form = r#"cron=tidy&spec=@daily&line=echo+'a+b'&retries=2&options={"chdir":"/"}"#;
    assert!(post(addr, &format!("do=add-cron&{form}")).text().contains("already exists: edit it"));
    assert_eq!(post(addr, &format!("do=edit-cron&{form}")).header("location"), Some("crons/tidy"));
    let cron = cluster.json(&["cron", "show", "tidy"]);
    let shown = serde_json::json!([cron["spec"], cron["command"], cron["options"]]);
    assert_eq!(shown, serde_json::json!(["@daily", ["echo", "a b"], {"retries": 2, "chdir": "/"}]));
}

#[test]
fn token_sees_only_the_buttons_that_it_may_use() {
    let cluster = Cluster::start("web roles", 1, &[]);
    let id = cluster.ok(&["submit", "--", "false"]).trim().to_owned();
    cluster.raftq(&["wait", &id]);
    cluster.ok(&["cron", "add", "tidy", "@hourly", "--", "true"]);
    let job = format!("/jobs/{id}");
    for (role, expected) in [("reader", vec![]), ("submitter", vec!["cancel", "retry"])] {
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
}
