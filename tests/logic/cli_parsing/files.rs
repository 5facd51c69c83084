//! Job files and id files in common formats are either parsed correctly or rejected with advice.

use std::io::Read;

use raftq::cli::submit::batch_lines::{Defaults, Form, Items};
use raftq::cli::support::text_stream::decode_lines;
use raftq::format::job_options::JobOptions;
use raftq::format::job_references::Named;
use raftq::jobs::job::{Body, NewJob};
use raftq::jobs::text_search::IdPart;
use raftq::types::JobId;
use serde_json::json;

use crate::size::sample_or_full;

/// A reader that returns one byte at a time.
struct ByteByByte<'a>(&'a [u8]);

impl Read for ByteByByte<'_> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        self.0.by_ref().take(1).read(into)
    }
}

fn jobs_of(form: &Form, source: impl Read) -> Result<Vec<NewJob>, String> {
    let defaults = Defaults { form: form.clone(), ..Defaults::default() };
    let mut items = Items::new(source, &defaults);
    let jobs = std::iter::from_fn(|| items.next_item().transpose())
        .map(|item| item.map(|item| NewJob { id: JobId::default(), ..item.job }));
    jobs.collect::<Result<_, _>>()
        .map_err(|failure| format!("{}\n{}", failure.message, failure.hints.join("\n")))
}

pub(super) fn jobs(form: &Form, file: impl AsRef<[u8]>) -> Result<Vec<NewJob>, String> {
    let whole = jobs_of(form, file.as_ref());
    assert_eq!(jobs_of(form, ByteByByte(file.as_ref())), whole);
    whole
}

/// Returns the arguments or the payload of each job.
pub(super) fn words(form: &Form, file: impl AsRef<[u8]>) -> Vec<Vec<String>> {
    let words = |job: NewJob| match job.body {
        Body::Command(words) => words,
        Body::Payload(bytes) => vec![String::from_utf8(bytes.to_vec()).unwrap()],
    };
    jobs(form, file).unwrap().into_iter().map(words).collect()
}

#[track_caller]
pub(super) fn refused(form: &Form, file: impl AsRef<[u8]>, line: u64, why: &str) {
    let error = jobs(form, file).unwrap_err();
    assert!(error.starts_with(&format!("line {line} of")) && error.contains(why), "{error}");
}

pub(super) fn csv(command: &[&str]) -> Form {
    let command = Some(command.iter().map(|word| (*word).into()).collect());
    table(JobOptions { command, ..JobOptions::default() })
}

pub(super) fn table(pattern: JobOptions) -> Form {
    Form::Csv { pattern: Box::new(pattern), separator: None }
}

/// Returns the text with every combination of line ending and encoding.
pub(super) fn all_encodings(text: &str) -> Vec<Vec<u8>> {
    let encoded = |text: String| {
        let marked = format!("\u{feff}{text}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
        [text.into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), marked.into_bytes()]
    };
    ["\n", "\r\n", "\r"].into_iter().flat_map(|end| encoded(text.replace('\n', end))).collect()
}

#[test]
fn pandas_floats_and_nulls_are_accepted() {
    let written = r#"{"command":["\/bin\/sleep",5],"retries":3.0,"priority":"7.0","ok-codes":[0.0,1.0],"payload":null,"wait":null}"#;
    let meant = r#"{"command":["/bin/sleep","5"],"retries":3,"priority":7,"ok-codes":"0,1"}"#;
    assert_eq!(jobs(&Form::Json, written).unwrap(), jobs(&Form::Json, meant).unwrap());
    refused(&Form::Json, r#"{"command":"a","retries":3.5}"#, 1, "retries: ");
    refused(&Form::Json, r#"{"command":"a","retries":NaN}"#, 1, "null in lower case");
    refused(&Form::Json, r#"{"command":["python",3.10]}"#, 1, "double quotes");
}

#[test]
fn single_line_json_array_is_accepted() {
    assert_eq!(
        words(&Form::Json, r#"[{"command": "./a"}, {"command": ["b", "}]"]}]"#),
        [vec!["./a"], vec!["b", "}]"]]
    );
    refused(
        &Form::Json,
        r#"[{"command": "a"}, {"command": "b", "priority": 12}]"#,
        1,
        "job 2: priority",
    );
    refused(&Form::Json, r#"[{"command": "a"}, "#, 1, "cut short");
    refused(&Form::Json, r#"{"jobs": []}"#, 1, "jq .jobs");
}

#[test]
fn json_object_payloads_are_kept_verbatim() {
    let payload = r#"{"z": 12345678901234567890123, "a": [1.10, "é"]}"#;
    assert_eq!(
        words(&Form::Json, format!(r#"{{"retries":1,"payload": {payload} ,"queue":"q"}}"#)),
        [[payload]]
    );
    refused(
        &Form::Json,
        "\n{\"payload\":{\n\"a\":1\n},\"retries\":[]}",
        2,
        "retries: expected a whole number (line 4",
    );
    refused(&Form::Json, r#"{"payload":{"a":NaN}}"#, 1, "null in lower case");
}

#[test]
fn code_fences_comments_and_trailing_commas_are_tolerated() {
    let file = "```json\n// nightly\n{\"command\":[\"a\",], },\n# {\"command\":[\"off\"]}\n\u{feff}{\"command\":[\"b\"]} // last\n```\n";
    assert_eq!(words(&Form::Json, file), [["a"], ["b"]]);
}

#[test]
fn zero_and_null_resource_needs_are_accepted() {
    let options = JobOptions { need: Some(vec!["gpu=4".parse().unwrap()]), ..Default::default() };
    let defaults = Defaults { options, ..Defaults::default() };
    let needs = |need: &str| {
        let line = format!(r#"{{"command":["a"],"need":{need}}}"#);
        let item = Items::new(line.as_bytes(), &defaults).next_item().ok()??;
        let setup = item.job.options.and_then(|options| options.setup.clone());
        Some(setup.map(|setup| setup.need.to_string()).unwrap_or_default())
    };
    for (need, expected) in [
        (r#"{"gpu":1.0}"#, Some("gpu=1")),
        (r#"{"gpu":null,"mem":2147483648.0}"#, Some("gpu=4,mem=2GiB")),
        (r#"{"gpu":0,"mem":0.0}"#, Some("")),
        (r#""gpu=0""#, Some("")),
        (r#"{"gpu":0.5}"#, None),
        (r#"{"gpu":-1}"#, None),
    ] {
        assert_eq!(needs(need).as_deref(), expected, "{need}");
    }
    assert_eq!(needs(r#"{"cpu":"500m"}"#).unwrap(), needs(r#"{"cpu":524288000}"#).unwrap());
}

#[test]
fn invalid_json_gets_a_specific_hint() {
    refused(&Form::Json, "{'command': ['a']}", 1, "double quotes");
    refused(&Form::Json, r#"{"payload":"C:\data"}"#, 1, r"backslash as \\");
    refused(&Form::Json, "{\"command\":[\"a\"]\n{\"command\":[\"b\"]}\n", 1, "closing bracket");
}

#[test]
fn a_line_break_in_a_cell_becomes_lf() {
    for file in all_encodings("note\n\"two\nlines\"\n") {
        assert_eq!(words(&csv(&["a", "{note}"]), file), [["a", "two\nlines"]]);
    }
}

#[test]
fn german_excel_csv_is_parsed() {
    let form = csv(&["./bill", "{kunden_name}", "--sum={Betrag}"]);
    let file = "\u{feff}Kunden Name;Betrag;\r\nMüller, Jo;1.234,50;\r\n;;\r\n";
    assert_eq!(words(&form, file), [["./bill", "Müller, Jo", "--sum=1.234,50"]]);
    refused(&form, b"Kunden Name;Betrag\r\nM\xfcller;1\r\n", 2, "iconv -f WINDOWS-1252");
    refused(&form, b"PK\x03\x04\x14\0", 1, "CSV UTF-8");
    assert_eq!(words(&form, format!("Rechnungen, 2026\n;;\n{file}")), words(&form, file));
    refused(&form, "Mai\nName;Betrag\nJo;1\n", 2, "columns: {Name} {Betrag}");
    refused(&csv(&["x", "{1}"]), ",a\n0,x\n1,y\n2,z\n", 1, "no column {1}");
}

#[test]
fn powershell_and_database_exports_are_parsed() {
    let form = csv(&["x", "{name}", "{size}"]);
    for file in [
        "#TYPE System.IO.FileInfo\n\"Name\",\"Size\"\n\"a b\",\"007\"\n",
        "```csv\nname,size\na b,007\n```\n",
        "sep=;\nname;size\na b;007",
        "size\tname\n007\ta b\n",
        "name | size\na b  | 007\n",
    ] {
        assert_eq!(words(&form, file), [["x", "a b", "007"]], "{file}");
    }
    refused(&form, "name|size\na|1\n(1 row)\n", 3, "remove it");
}

#[test]
fn title_row_above_the_csv_header_is_rejected() {
    let form = table(JobOptions::default());
    for separator in [",", ";", "\t", "|"] {
        let rows = format!("name{separator}email\nada{separator}a@x\n");
        assert_eq!(words(&form, &rows), [[r#"{"name":"ada","email":"a@x"}"#]]);
        refused(&form, format!("Report\n{rows}"), 2, "title");
        refused(&form, format!("Report\nMay 2026\n{rows}"), 3, "title");
    }
    for single_column in ["note\n\"a;b\"\n", "sep=,\nnote\na;b\n"] {
        assert_eq!(words(&form, single_column), [[r#"{"note":"a;b"}"#]]);
    }
}

#[test]
fn jobs_of_one_file_get_ascending_ids() {
    let (defaults, file) =
        (Defaults { form: Form::Shell, ..Defaults::default() }, "true\n".repeat(50));
    let mut items = Items::new(file.as_bytes(), &defaults);
    let ids: Vec<JobId> =
        std::iter::from_fn(|| items.next_item().unwrap()).map(|item| item.job.id).collect();
    assert_eq!(ids.len(), 50);
    assert!(ids.is_sorted());
}

#[test]
fn malformed_csv_rows_are_reported() {
    let form = csv(&["rm", "/srv/{a}"]);
    assert_eq!(words(&form, "b, a\n1, 5\" disk\n"), [["rm", "/srv/5\" disk"]]);
    for (row, why) in [
        ("x,y,z", "double quotes"),
        ("\"x,y\nz,z", "never closed"),
        ("\"Big\" Joe,y", "outside its quotes"),
        (",y", "{a?}"),
        ("a,b", "repeats the header"),
    ] {
        refused(&form, format!("a,b\n\"1\n1\",2\n{row}\n"), 4, why);
    }
    refused(&form, "a,a\n1,2\n", 1, "two columns");
    assert_eq!(words(&csv(&["x", "{a?}"]), "a,b\n,y\n"), [["x", ""]]);
}

#[test]
fn each_shell_line_becomes_a_job() {
    let file = "#!/bin/bash\n\ncd a && make\r\n# no\nA=1 ./fit \\\n  --fast |\n tee log\n";
    assert_eq!(
        words(&Form::Shell, file),
        [["bash", "-c", "cd a && make"], ["bash", "-c", "A=1 ./fit \\\n  --fast |\n tee log"]]
    );
    refused(&Form::Json, file, 3, "--lines FILE");
    refused(&Form::Shell, r#"{"command":["a"]}"#, 1, "--batch");
}

#[test]
fn shell_lines_that_would_affect_later_lines_are_rejected() {
    for line in [
        "cd build",
        "cd build || exit",
        "export A=1",
        "DIR=\"a b\"",
        "D=$(date +%F)",
        "done",
        "cat <<EOF",
        "mkdir x && cd x",
        "set -e; cd /tmp 2>&1",
        "D=x # where",
        "A=1 D=2",
    ] {
        refused(&Form::Shell, format!("true\n{line}\nrm *\n"), 2, "as one job");
    }
    for line in [
        "cd a && make; cd ..",
        "A=1 make",
        "echo 'a; cd b' # c; cd d",
        "(cd a; make)",
        "echo $((1 << 2)) \\; cd",
    ] {
        assert_eq!(words(&Form::Shell, line), [["sh", "-c", line]]);
    }
}

#[test]
fn shell_line_that_leaves_a_quote_open_is_rejected() {
    for (line, open) in [
        ("echo \"", "quote \""),
        ("ssh host 'cd /srv", "quote '"),
        ("echo `date", "quote `"),
        ("echo \"a\\\"", "quote \""),
        ("echo \"$(basename \"a)\"", "parenthesis"),
        ("echo $(cat a", "parenthesis"),
        ("(cd a", "parenthesis"),
        ("echo ${a:-", "${"),
        ("echo a#'", "quote '"),
        ("echo a # b |\necho \"", "quote \""),
    ] {
        let file = format!("true\n{line}\ntouch here\n");
        refused(&Form::Shell, file, 2, &format!("the {open} is still open"));
    }
    for line in [
        r#"echo "it's" 'a "b' \" \' # it's"#,
        r"echo 'a\' b",
        r"echo $'it\'s' $$'a\'",
        r#"echo "$(echo "it's")" "`echo "it's"`""#,
        r#"echo "${a:-it's}" "${a:-"it's"}" ${#a} ${a:-(}"#,
        r#"echo "(" '(' \( "$" ':)'"#,
        "case $a in b) true;; (c) false;; esac",
        "echo \"a \\\n  b\"",
    ] {
        assert_eq!(words(&Form::Shell, line), [["sh", "-c", line]]);
    }
}

#[test]
fn placeholders_in_code_are_rejected_and_other_braces_are_kept() {
    for before in [
        "sh -c",
        "sudo /bin/bash -euo pipefail -c",
        "bash -lc",
        "python3 -c",
        "flock f -c",
        "bash --rcfile f -c",
        "script -qc",
        "python3 -W ignore -c",
        "perl -I lib -E",
        "node -p",
        "node --eval",
        "ssh host ls",
    ] {
        let command: Vec<&str> = before.split(' ').chain(["x {a}"]).collect();
        refused(&csv(&command), "a\n1\n", 1, "as code");
    }
    assert_eq!(
        words(&csv(&["python3", "t.py", "-c", "{a}"]), "a\n1\n"),
        [["python3", "t.py", "-c", "1"]]
    );
    let code = "${b} {} {print $1} {1..3} {{.Name}}";
    assert_eq!(
        words(&csv(&["sh", "-c", code, "{{b}}", r#"{"n":{a}}"#]), "a\n{a}\n"),
        [["sh", "-c", code, "{b}", r#"{"n":{a}}"#]]
    );
    refused(&csv(&["sh", "-c", "rm -r /srv/${a}", "{b}"]), "a,b\n1,2\n", 1, "--env a={a}");
    let Form::Csv { pattern: mut keyed, .. } = csv(&["x", "{a}"]) else { unreachable!() };
    keyed.unique = "import".parse().ok();
    refused(&table(*keyed), "a\n1\n", 1, "the same key");
    refused(&csv(&["x", "{{a}}"]), "a\n1\n", 1, "single braces");
    refused(&csv(&["x", "{}"]), "a\n1\n", 1, "columns: {a}");
}

fn random_text(rng: &mut fastrand::Rng) -> String {
    let signs: Vec<char> = "\"\"\\{}[],;|\t\n #'$:aé語😀".chars().collect();
    (0..rng.usize(..12)).map(|_| *rng.choice(&signs).unwrap()).collect()
}

#[test]
fn arguments_round_trip_in_any_file_encoding() {
    let table = csv(&["{p}", "{a?}", "{b?}"]);
    for seed in 0..sample_or_full(15, 60) {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let rows: Vec<_> =
            (0..3).map(|_| vec!["x".to_owned(), random_text(rng), random_text(rng)]).collect();
        let objects: Vec<_> = rows.iter().map(|row| json!({ "command": row })).collect();
        let separator = rng.choice([",", ";", "\t"]).unwrap();
        let quoted = |row: &Vec<String>| {
            row.iter()
                .map(|cell| format!("\"{}\"", cell.replace('"', "\"\"")))
                .collect::<Vec<_>>()
                .join(separator)
        };
        let lines: Vec<_> =
            [["p", "a", "b"].join(separator)].into_iter().chain(rows.iter().map(quoted)).collect();
        for (form, text) in [
            (&Form::Json, objects.iter().map(|object| object.to_string() + "\n").collect()),
            (&Form::Json, serde_json::to_string_pretty(&objects).unwrap()),
            (&table, lines.join("\n")),
        ] {
            for mut file in all_encodings(&text) {
                assert_eq!(decode_lines(&file).as_ref(), Ok(&text), "seed {seed}");
                assert_eq!(words(form, &file), rows, "seed {seed}");
                // A corrupt file parses the same for any chunk size, or is rejected with a line
                // number.
                file.insert(rng.usize(..file.len()), rng.u8(..));
                file.truncate(rng.usize(..file.len() * 2));
                for form in [form, &Form::Shell, &csv(&["{p}", &random_text(rng)])] {
                    assert!(
                        jobs(form, &file).err().is_none_or(|why| why.starts_with("line ")),
                        "seed {seed}"
                    );
                }
            }
        }
    }
}

#[test]
fn undecodable_input_is_rejected_with_a_hint_about_its_encoding() {
    for (bytes, why) in [
        (&b"a\r\n\xe4"[..], "line 2: it is not UTF-8: save it as UTF-8"),
        (b"a\0b\0", "line 1: it has a zero byte, so it is not text: save it as UTF-8"),
        (b"\xff\xfe\0\0", "line 1: it has a zero byte"),
        (b"\xff\xfe\r\0a", "line 2: it is not UTF-8"),
    ] {
        assert!(decode_lines(bytes).unwrap_err().starts_with(why), "{bytes:?}");
    }
    refused(&Form::Json, b"{\n\"payload\":\n\"\xe4\"}", 3, "not UTF-8");
    refused(&csv(&["x", "{a}"]), b"a\n\"1\n\xe4\"\n", 3, "not UTF-8");
}

#[test]
fn utf16_is_decoded_as_a_stream() {
    let first: Vec<u8> = "\u{feff}nonsense\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let mut endless = std::io::repeat(b'\n').take(1 << 30);
    let error = jobs_of(&Form::Json, first.chain(&mut endless)).unwrap_err();
    assert!(error.contains("expected an object") && endless.limit() > (1 << 30) - (1 << 20));
}

#[test]
fn files_joined_with_cat_keep_working() {
    for file in all_encodings("{\"command\":[\"é\",]}\u{feff}{\"command\":\"b\"}\n\u{feff}# c\n") {
        assert_eq!(words(&Form::Json, file), [["é"], ["b"]]);
    }
    for file in all_encodings("a\n\u{feff}b\n") {
        assert_eq!(words(&Form::Shell, file), [["sh", "-c", "a"], ["sh", "-c", "b"]]);
    }
}

#[test]
fn invalid_first_line_stops_an_endless_stream() {
    let mut endless = std::io::repeat(b'\n').take(1 << 30);
    assert!(jobs_of(&Form::Json, b"nonsense".chain(&mut endless)).is_err());
    assert!(endless.limit() > (1 << 30) - (1 << 20));
}

#[test]
fn ids_are_parsed_from_printed_lines_and_matched_by_prefix_or_suffix() {
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..200 {
        let [id, other] = [(); 2].map(|()| JobId(rng.u128(..).to_be_bytes()));
        let (text, at) = (id.to_string(), rng.usize(4..=28));
        let (start, end) = text.split_at(at);
        for line in [
            format!(" {}-{end}\r", start.to_uppercase()),
            format!("\"{id}\","),
            format!("{id}  cafe  pending  raftq wait {other}"),
            json!({ "after": other.to_string(), "id": text }).to_string(),
        ] {
            assert_eq!(Named::of_line(&line), Ok(Some(id.into())), "{line}");
        }
        assert_eq!(
            Named::of_line(&format!("{id}  {other}")),
            Ok(Some(Named::Whole(vec![id, other])))
        );
        assert!(Named::of_line(&format!("{id} {end}")).is_err());
        for (digits, is_sure) in [(start, at >= 20), (end, at <= 24)] {
            let part = IdPart::new(digits).unwrap();
            assert_eq!(
                (part.to_string().as_str(), part.fits(id), part.fits(other), part.surely_means(id)),
                (digits, true, false, is_sure)
            );
        }
    }
}

#[test]
fn cron_only_option_invalidates_the_batch() {
    let file = "{\"command\":\"a\"}\n{\"command\":\"b\",\"on-failure\":\"c\"}";
    refused(&Form::Json, file, 2, "only a cron can have");
}
