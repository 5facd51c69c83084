//! Interactive use of the command line: corrections, partial ids, tables and lists.

use std::fs;

use raftq::client::job::Job;
use serde_json::{Value, json};

use super::{http, ok, run, run_with_library, shell};
use crate::support::harness::{Cluster, until};

const ONE: &str = "0192f3a07c6e4b1d8f00a1b2c3d4e5f6";
const TWO: &str = "0192f3a07c6f00000000000012345678";

fn two_waiting(name: &str) -> Cluster {
    let cluster = Cluster::start(name, 1, &[]);
    for (id, word) in [(ONE, "one"), (TWO, "two")] {
        cluster.ok(&["submit", "--id", id, "--in", "1h", "--unique", word, "--", "echo", word]);
    }
    cluster
}

#[track_caller]
fn fails(cluster: &Cluster, line: &str, code: i32, why: &str) {
    let said = shell(cluster, line);
    assert!(said.0 == code && said.1.is_empty() && said.2.contains(why), "{line}: {said:?}");
}

#[test]
fn replace_works_through_every_submit_interface() {
    let cluster = two_waiting("replace");
    assert!(shell(&cluster, "raftq submit --unique one -- echo right").2.contains("--replace"));
    fails(&cluster, "raftq submit --replace -- true", 2, "`unique`");
    assert_eq!(run(&cluster, &["--unique", "one", "--replace"], "echo right"), ok("right\n", ""));
    let lines = r#"{"command":"a","unique":"two","in":"1h"} {"command":"true"}"#;
    assert_eq!(
        shell(&cluster, &format!("echo '{lines}' | raftq submit --replace --batch - | wc -l")),
        ok("2\n", "")
    );
    let asked = json!({ "command": ["b"], "unique": "two", "in": "1h", "replace": true });
    assert_eq!(http::call(cluster.addr(1), "POST", "jobs", &asked).status, 201);
    let job = Job::command(["echo", "last"]).unique("two".parse().unwrap()).replace();
    assert_eq!(run_with_library(&cluster, job).stdout(), "last\n");
    assert_eq!(cluster.ok(&["list", "--json"]).matches("replaced by job").count(), 4);
}

#[test]
fn partial_id_finds_a_job_but_cancel_needs_the_last_8_digits() {
    let cluster = two_waiting("parts of ids");
    for typed in ["E5F6", "0192f3a0-7c6e", &format!("{ONE}\r")] {
        assert_eq!(cluster.json(&["get", typed])["id"], ONE);
    }
    fails(&cluster, "raftq why 0192f3a0", 2, &format!("{TWO}  pending  echo two"));
    fails(&cluster, "raftq cancel c3d4e5f6 0192f3a07c6f", 2, "last 8 digits");
    fails(&cluster, "raftq cancel c3d4e5f6 abcdef01", 3, "no job");
    fails(&cluster, &format!("printf '{ONE}\\noops\\n' | raftq cancel -"), 2, "line 2 of stdin");
    assert_eq!(cluster.ok(&["list", "--status", "cancelled", "--json"]), "");
    assert_eq!(cluster.ok(&["cancel", "12345678"]), format!("{TWO}  cancelled\n"));
}

#[test]
fn job_ids_can_be_read_from_files_and_pipes() {
    let cluster = two_waiting("files of ids");
    let both = format!("{ONE}  cancelled\n{TWO}  cancelled\n");
    assert_eq!(shell(&cluster, "raftq list | tee ids | raftq cancel -"), ok(&both, ""));
    assert_eq!(
        shell(&cluster, "raftq submit --after @ids -- true | tee failed | raftq wait -").0,
        8
    );
    assert!(
        shell(&cluster, "raftq dead list --json | raftq dead purge -").1.ends_with("  purged\n")
    );
    fails(&cluster, "raftq submit --wait --after - -- true < failed", 8, "prerequisite ");
    fails(&cluster, "raftq wait - < /dev/null", 2, "no job");
    fails(&cluster, "raftq submit --after @/dev/null -- true", 2, "list is empty");
    fails(&cluster, "raftq submit --after - --payload - < ids", 2, "only once");
    let asked =
        json!({ "command": ["true"], "after": format!("@{}/ids", cluster.dir().display()) });
    assert_eq!(
        http::call(cluster.addr(1), "POST", "jobs", &asked).status,
        400,
        "a node reads no file"
    );
}

#[test]
fn csv_and_line_input_run_as_jobs_and_endless_input_is_rejected() {
    let cluster = Cluster::start("tables", 1, &[]);
    fs::write(cluster.dir().join("t.csv"), "name,dir\n$(echo x); 'a  b',/\n*,/usr\n").unwrap();
    let line = r#"raftq submit --wait --csv t.csv --unique {name} --chdir {dir} --env D={dir} -- sh -c 'echo "$1" $PWD $D' sh {name}"#;
    assert_eq!(shell(&cluster, line), ok("$(echo x); 'a  b' / /\n* /usr /usr\n", ""));
    assert_eq!(
        shell(&cluster, "printf 'echo a | wc -c\\r\\necho b' | raftq submit --wait --lines"),
        ok("2\nb\n", "")
    );
    fails(&cluster, "ulimit -f 2048; yes | raftq submit --batch -", 2, "line 1");
    fails(&cluster, "ulimit -f 2048; raftq submit --batch /dev/zero", 2, "line 1");
}

#[test]
fn list_and_top_show_the_command_of_each_job() {
    let cluster = two_waiting("lists");
    let list = cluster.ok(&["list"]);
    let rows: Vec<Vec<&str>> = list.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[0].join(" "), "ID QUEUE STATUS ATTEMPT WORKER EXIT DONE CREATED JOB");
    assert!(rows[1][7].ends_with('Z') && rows[1][8..] == ["echo", "one"], "{list}");
    assert_eq!(cluster.json(&["list", "--newest", "--limit", "1"])["preview"], "echo two");
    assert_eq!(cluster.json(&["list", "--newest", "--after", TWO])["id"], ONE);
    let terminal = shell(&cluster, r#"script -qec "raftq list" /dev/null"#).1;
    assert!(terminal.contains(" s ago  echo one"), "{terminal}");
    cluster.ok(&["submit", "--", "false", "alarm"]);
    cluster.ok(&["submit", "--", "sleep", "77"]);
    until("top names what waits, has failed and runs", || {
        let top = cluster.ok(&["top", "--count", "1"]);
        ["echo one", "false alarm", "sleep 77"].iter().all(|job| top.contains(job)).then_some(())
    });
}

#[test]
fn utf8_character_split_across_chunks_is_intact_in_json() {
    let cluster = Cluster::start("half a letter", 1, &[]);
    // The job prints the second byte only after the reader has received the first part.
    let line = r#"mkfifo go; raftq submit --chdir . -- sh -c 'printf "x\303"; cat go; printf "\251"' | raftq logs -f --json - |
        while read -r part; do printf '%s\n' "$part"; case $part in *'"output":"x'*) : > go; esac; done"#;
    let parts: Vec<Value> =
        shell(&cluster, line).1.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!(
        parts.iter().filter_map(|part| part["output"].as_str()).collect::<Vec<_>>(),
        ["x", "é"]
    );
}
