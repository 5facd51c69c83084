//! How `cron apply` matches edited lines to existing crons, and which settings it keeps.

use serde_json::{Value, json};

use crate::cli::fake_node::{stderr, stdout};
use crate::support::harness::Cluster;

/// Applies a file in which `;;` separates lines. Returns the exit code and stdout.
fn apply(cluster: &Cluster, flags: &[&str], file: &str) -> (i32, String) {
    let args = [&["cron", "apply", "-", "--tz", "UTC", "--force"], flags].concat();
    let output = cluster.raftq_in(&args, format!("{}\n", file.replace(";;", "\n")).as_bytes());
    (output.status.code().unwrap(), stdout(&output))
}

fn crons(cluster: &Cluster) -> Vec<Value> {
    let listed = crate::support::http::get(cluster.addr(1), "/api/v1/crons").json();
    listed["crons"].as_array().unwrap().clone()
}

/// Returns the schedule and command of each paused cron.
fn paused(cluster: &Cluster) -> Vec<String> {
    let line = |cron: Value| {
        format!("{} {}", cron["spec"].as_str().unwrap(), cron["command"][2].as_str().unwrap())
    };
    crons(cluster).into_iter().filter(|cron| !cron["paused_ms"].is_null()).map(line).collect()
}

#[test]
fn editing_a_paused_crontab_line_keeps_the_pause_or_fails_as_ambiguous() {
    let cluster = Cluster::start("cron pause", 1, &[]);
    let first = "0 3 1 1 * ./job purge --days 3;;0 4 1 1 * ./job invoices";
    let twice = "0 3 1 1 * ./job purge;;0 4 1 1 * ./job purge";
    let flagged = "0 3 1 1 * ./job x;;0 4 1 1 * ./job x -v";
    let copies = "@yearly ./job;;@yearly ./job";
    // The first line is paused. The last column is the line paused afterwards (`None`: rejected).
    for (before, after, wanted) in [
        (
            first,
            "5 4 1 1 * ./job invoices -v;;5 3 1 1 * ./job purge --days 3 -v",
            Some("5 3 1 1 * ./job purge --days 3 -v"),
        ),
        (
            first,
            "0 3 1 1 * ./job invoices -v;;0 4 1 1 * nice ./job purge",
            Some("0 4 1 1 * nice ./job purge"),
        ),
        (first, "0 3 1 1 * ./job report;;0 4 1 1 * ./job invoices", None),
        (first, "0 3 1 1 * ./job purge --days 9;;0 4 1 1 * ./job invoices", None),
        (
            first,
            "# name: job;;0 3 1 1 * ./job purge --days 9",
            Some("0 3 1 1 * ./job purge --days 9"),
        ),
        (first, "# name: report;;0 3 1 1 * ./job report;;0 4 1 1 * ./job invoices", Some("")),
        (first, "1 3 1 1 * ./job purge --days 3 -a;;2 3 1 1 * ./job purge --days 3 -b", None),
        (twice, "0 6 1 1 * ./job purge;;0 5 1 1 * ./job purge", None),
        (twice, "0 4 1 1 * ./job purge;;0 5 1 1 * ./job purge", Some("0 5 1 1 * ./job purge")),
        ("@yearly cd /a && ./job", "@yearly cd /b && ./job", None),
        ("@yearly ./job", "@yearly chronic ./job", None),
        ("@yearly cd /a && ./job", "@yearly cd /a && ./check && ./job", None),
        ("@yearly ./job", "@yearly ./other", Some("")),
        (flagged, "0 3 1 1 * ./job x -v;;0 4 1 1 * ./job x -v -n", None),
        (flagged, "0 4 1 1 * ./job x;;0 3 1 1 * ./job x -v", Some("0 4 1 1 * ./job x")),
        (copies, copies, Some("@yearly ./job")),
        (copies, "@yearly ./job", None),
    ] {
        apply(&cluster, &[], "");
        assert_eq!(apply(&cluster, &[], before).0, 0);
        cluster.ok(&["cron", "pause", "job"]);
        let unchanged = crons(&cluster);
        let (exit, said) = apply(&cluster, &[], after);
        match wanted {
            Some(line) => {
                assert_eq!((exit, paused(&cluster).concat()), (0, line.into()), "{after}")
            }
            None => {
                assert!(exit == 2 && said.contains("`# name: job"), "{after}: {said}");
                assert_eq!(crons(&cluster), unchanged, "{after}");
            }
        }
    }
}

#[test]
fn edited_line_is_rejected_if_its_cron_would_lose_its_tag_or_queue() {
    let cluster = Cluster::start("cron guess", 1, &[]);
    for flags in [["--tag", "db"], ["--queue", "night"]] {
        apply(&cluster, &[], "");
        apply(&cluster, &flags, "@yearly ./job a");
        assert_eq!(apply(&cluster, &[], "@yearly ./job b").0, 2);
        assert!(apply(&cluster, &flags, "@yearly ./job b").1.contains("job  replaced"));
    }
    // An earlier release named this cron after its program alone.
    apply(&cluster, &[], "# name: manage;;@yearly ./manage.py purge");
    let said = apply(&cluster, &[], "@yearly ./manage.py purge;;@yearly ./manage.py sync").1;
    assert!(said.contains("manage  unchanged") && said.contains("manage-sync  added"), "{said}");
}

#[test]
fn options_are_kept_unless_the_file_sets_them() {
    let cluster = Cluster::start("cron options", 1, &[]);
    let options = || crons(&cluster)[0]["options"].clone();
    apply(&cluster, &[], "@yearly ./sync");
    let add = "cron add sync @yearly --replace --unique s --retries 3 --ok-codes 0,1 -- /bin/sh -c ./sync";
    cluster.ok(&add.split(' ').collect::<Vec<_>>());
    let added = options();
    for file in ["@yearly ./sync", "@monthly ./sync -v", "# options: see the wiki;;@yearly ./sync"]
    {
        assert_eq!((apply(&cluster, &[], file).0, options()), (0, added.clone()), "{file}");
    }
    let file =
        "# options: --job-timeout 1h --queue q;;# Options: --unique 'a b';;A=1;;@yearly ./sync";
    let (exit, said) = apply(&cluster, &[], file);
    assert!(exit == 0 && said.contains(r#""retries":3"#), "what is removed is shown: {said}");
    let stated = json!({"timeout_ms": 3_600_000, "unique": "a b", "env": {"A": "1"}});
    assert_eq!((options(), &crons(&cluster)[0]["queue"]), (stated.clone(), &json!("q")));
    assert!(apply(&cluster, &[], file).1.contains("sync  unchanged"));
    for wrong in ["--retires 3", "--retries x", "--env A=2", "--at 10:00", "--unique 'a", "--help"]
    {
        let (exit, said) = apply(&cluster, &[], &format!("# options: {wrong};;@yearly ./sync"));
        assert!(exit == 2 && said.contains("refused"), "{wrong}: {said}");
    }
    assert_eq!(apply(&cluster, &[], "@yearly ./sync;;# options: --retries 1").0, 2);
    assert_eq!(options(), stated);
    for file in
        ["# options: none;;@yearly ./sync", "# options: --retries 1;;#@daily ./old;;@yearly ./sync"]
    {
        assert_eq!((apply(&cluster, &[], file).0, options()), (0, Value::Null), "{file}");
    }
}

#[test]
fn user_column_is_assumed_only_for_system_crontabs() {
    let cluster = Cluster::start("cron users", 1, &[]);
    let import = |name: &str, command: &str| {
        let path = cluster.dir().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, format!("@yearly {command}\n")).unwrap();
        cluster.raftq(&["cron", "import", "--tz", "UTC", path.to_str().unwrap()])
    };
    let commands = ["cd /tmp && echo hi", "env A=1 /bin/true", "my-tool sync"];
    for (name, command) in
        ["app/etc/crontab", "app/cron.d/jobs", "b/etc/crontab"].into_iter().zip(commands)
    {
        let output = import(name, command);
        assert!(output.status.success(), "{name}: {}", stderr(&output));
        assert!(crons(&cluster).iter().any(|cron| cron["command"][2] == command), "{command}");
    }
    let unclear = import("app/cron.d/more", "deploy /srv/job");
    assert!(!unclear.status.success() && stdout(&unclear).contains("--user-column yes"));
}

#[test]
fn on_failure_flag_is_the_default_for_crontab_lines() {
    let cluster = Cluster::start("cron on-failure", 1, &[]);
    let file = "@yearly ./a\n# options: --retries 2\n@yearly ./b\n\
                # options: --on-failure own\n@yearly ./c\n";
    let commands = || -> Value {
        crons(&cluster).iter().map(|cron| cron["options"]["on_failure"].clone()).collect()
    };
    let import = ["cron", "import", "-", "--tz", "UTC", "--on-failure", "mail"];
    assert!(cluster.raftq_in(&import, file.as_bytes()).status.success());
    assert_eq!(commands(), json!(["mail", "mail", "own"]));
    assert_eq!(apply(&cluster, &["--on-failure", "page"], file).0, 0);
    assert_eq!(apply(&cluster, &["--on-failure", &"x".repeat(4097)], file).0, 2);
    assert_eq!(commands(), json!(["page", "page", "own"]));
    // A comment lists all options of its line.
    assert_eq!(apply(&cluster, &[], file).0, 0);
    assert_eq!(commands(), json!(["page", null, "own"]));
}
