//! Placeholders outside CSV, and CSV columns that have no name.

use crate::cli::fake_node::{stderr, stdout};
use crate::support::harness::Cluster;

#[test]
fn placeholders_without_csv_input_get_an_error_or_a_warning() {
    let cluster = Cluster::start("placeholders", 1, &["--slots", "0"]);
    for (form, line) in [("--batch", r#"{"command":["true"]}"#), ("--lines", "true")] {
        for (flag, value, exit, is_reported) in [
            ("--group", "{customer}", 2, true),
            ("--unique", "order-{id?}", 2, true),
            ("--meta", "who={customer}", 0, true),
            ("--env", "FORMAT={message}", 0, true),
            ("--env", "TEXT=${HOME} {} {\"a\":1}", 0, false),
            ("--group", "{3F2504E0-4F89-11D3-9A0C-0305E82C3301}", 0, false),
        ] {
            let output = cluster.raftq_in(&["submit", form, "-", flag, value], line.as_bytes());
            let result = (output.status.code(), stderr(&output).contains("only --csv"));
            assert_eq!(result, (Some(exit), is_reported), "{form} {flag} {value}");
        }
    }
}

#[test]
fn csv_lines_may_end_in_a_separator() {
    let cluster = Cluster::start("csv separators", 1, &[]);
    let submit =
        |table: &str| cluster.raftq_in(&["submit", "--csv", "-", "--queue", "q"], table.as_bytes());
    for table in [
        "to,n,\nann,1,\nbob,,\n",
        "to;n;;\r\nann;1;;\r\n;;;\r\nbob;;;",
        "to, n,\nann, 1,\nbob, ,\n",
        "Report,\n2026-01-01,\nto,n\nann,1\nbob,\n",
        "Report,,\n,,\nto,n,\nann,1,\nbob,,\n",
    ] {
        let ids = stdout(&submit(table));
        let payloads: Vec<_> =
            ids.lines().map(|id| cluster.json(&["get", id])["payload"].clone()).collect();
        assert_eq!(payloads, [r#"{"to":"ann","n":"1"}"#, r#"{"to":"bob","n":""}"#], "{table}");
    }
    for rows in [1, 20] {
        let output = submit(&format!("to,n,\n{}bob,2,lost\n", "ann,1,\n".repeat(rows)));
        let error = format!("line {} of the batch: column 3 has no name", rows + 2);
        assert!(stderr(&output).contains(&error), "{}", stderr(&output));
    }
}

#[test]
fn csv_errors_name_the_cause_and_submit_nothing() {
    let cluster = Cluster::start("csv errors", 1, &["--slots", "0"]);
    let write = |name: &str, bytes: &[u8]| {
        let path = cluster.dir().join(name);
        std::fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let table = write("a.csv", "Name, Vorname;EUR\nMüller, Hans;12,50\n".as_bytes());
    let legacy = write("b.csv", b"Name\nM\xfcller\n");
    let submit = |file: &str, flags: &[&str]| {
        cluster.raftq(&[&["submit", "--queue", "q", "--csv", file], flags].concat())
    };
    for (file, flags, why) in [
        (&table, &[][..], "choose one with --separator"),
        (&table, &["--separator", ";", "--group", "{_id}"], "no column {_id}"),
        (
            &table,
            &["--separator", ";", "--stdout", "{Order #}", "--", "x", "{EUR}"],
            "stdout: unknown",
        ),
        (&legacy, &[], &format!("line 2 of the batch: {legacy} is not UTF-8: save it as UTF-8")),
    ] {
        let output = submit(file, flags);
        assert!(output.status.code() == Some(2) && stderr(&output).contains(why), "{output:?}");
    }
    assert_eq!(cluster.ok(&["list", "--json"]), "");
    // A byte order mark must not hide that the template is JSON, whose cells are escaped.
    let template = write("t.json", "\u{feff}{\"to\":\"{Name, Vorname}\"}".as_bytes());
    let id = stdout(&submit(&table, &["--separator", ";", "--payload", &format!("@{template}")]));
    assert_eq!(cluster.json(&["get", id.trim()])["payload"], r#"{"to":"Müller, Hans"}"#);
}

#[test]
fn csv_placeholders_set_the_queue_tags_slots_and_resources() {
    let cluster = Cluster::start("csv placement", 1, &["--slots", "0"]);
    let flags = "--queue=q-{queue} --tag=linux --tag=zone={zone?} --slots={cores?} \
                 --need=gpu={gpus?},mem=1GiB";
    let submit = |source: &str, rows: &str| {
        let args: Vec<&str> = ["submit", source].into_iter().chain(flags.split(' ')).collect();
        cluster.raftq_in(&args, format!("queue,zone,cores,gpus\n{rows}").as_bytes())
    };
    let output = submit("--csv=-", "a,eu,4.0,2.0\nb,,,0\nc,,1,\n");
    let placement = |id| {
        let job = cluster.json(&["get", id]);
        ["queue", "tags", "slots", "need"].map(|key| job[key].to_string()).join(" ")
    };
    let expected = [
        r#""q-a" ["linux","zone=eu"] 4 {"gpu":2,"mem":1073741824}"#,
        r#""q-b" ["linux"] null {"mem":1073741824}"#,
        r#""q-c" ["linux"] null {"mem":1073741824}"#,
    ];
    let ids = stdout(&output);
    assert_eq!(ids.lines().map(placement).collect::<Vec<_>>(), expected, "{}", stderr(&output));
    for (source, rows, error) in [
        ("--csv=-", "a,,1,1\na,,many,1\n", "line 3 of the batch: slots `many`"),
        ("--csv=-", "a,,1,\"1,disk=9\"\n", "has a comma"),
        ("--csv=-", ",,1,1\n", "the cell of {queue} is empty"),
        ("--lines=-", "", "only --csv fills placeholders"),
        ("--payload=x", "", "only --csv fills placeholders"),
    ] {
        let output = submit(source, rows);
        assert_eq!(output.status.code(), Some(2));
        assert!(stderr(&output).contains(error), "{}", stderr(&output));
    }
}
