//! A table's separator, header and placeholders are read as they were meant, or rejected.

use raftq::cli::submit::batch_lines::{Form, Separator};
use raftq::format::job_options::JobOptions;

use super::files::{all_encodings, csv, refused, table, words};

fn whole_rows() -> Form {
    table(JobOptions::default())
}

fn with_separator(form: Form, separator: &str) -> Form {
    let Form::Csv { pattern, .. } = form else { unreachable!() };
    Form::Csv { pattern, separator: Some(separator.parse().unwrap()) }
}

fn payload(template: &str) -> Form {
    table(JobOptions { payload: Some(template.into()), ..JobOptions::default() })
}

#[test]
fn header_with_several_separators_needs_one_named() {
    for (name, separator) in [(";", ";"), ("tab", "\t"), ("|", "|")] {
        let rows = format!("Name, Vorname{separator}Betrag, EUR\nMüller, Hans{separator}12,50\n");
        for form in [whole_rows(), csv(&["x", "{Name}"]), csv(&["x", "{Betrag, EUR}"])] {
            refused(&form, &rows, 1, "--separator");
            refused(&form, rows.replace('\n', &format!("{separator}\n")), 1, "--separator");
            refused(&form, format!("Mai{separator}\n{rows}"), 2, "--separator");
        }
        refused(&csv(&["x", "{other}"]), &rows, 1, "--separator");
        for file in all_encodings(&rows) {
            assert_eq!(
                words(&with_separator(whole_rows(), name), file),
                [[r#"{"Name, Vorname":"Müller, Hans","Betrag, EUR":"12,50"}"#]]
            );
        }
    }
    refused(&whole_rows(), "size 5\",b;c\n1,2;3\n", 1, "--separator");
    assert_eq!(words(&csv(&["x", "{b}"]), "size 5\";\"c\"\",d\";b\n1;2;3\n"), [["x", "3"]]);
    assert_eq!(words(&csv(&["x", "{a, b}"]), "\"a, b\";c\n1,5;2\n"), [["x", "1,5"]]);
}

#[test]
fn any_punctuation_can_be_the_named_separator() {
    let form = with_separator(csv(&["x", "{b}"]), ":");
    assert_eq!(words(&form, "a:b\n1,2:3;4\n"), [["x", "3;4"]]);
    assert_eq!(words(&form, "sep=:\na:b\n1:2\n"), [["x", "2"]]);
    refused(&form, "sep=;\na;b\n1;2\n", 1, "names the separator ';', not ':'");
    for wrong in ["", ";;", "\"", "\n", "t", "§"] {
        assert!(wrong.parse::<Separator>().is_err(), "{wrong:?}");
    }
}

#[test]
fn title_with_several_separators_is_skipped() {
    let rows = "name;size;kind\na;7;b\n";
    for title in ["Files, May; draft\n", "Files, May;;\n;;\n"] {
        assert_eq!(words(&csv(&["x", "{size}"]), format!("{title}{rows}")), [["x", "7"]]);
    }
    assert_eq!(words(&whole_rows(), format!("Files, May;;\n{rows}")), words(&whole_rows(), rows));
}

#[test]
fn rule_never_becomes_a_job() {
    let form = csv(&["x", "{name}", "{size}"]);
    for file in [
        "| name | size |\n|---|---|\n| a b | 7 |\n",
        "|name|size|\n|:-|-:|\n| a b | 7 |\n",
        "name | size\n--- | :---:\na b | 7\n",
    ] {
        assert_eq!(words(&form, file), [["x", "a b", "7"]], "{file}");
    }
    assert_eq!(words(&whole_rows(), "a | b\n--|--\n1 | 2\n"), [[r#"{"a":"1","b":"2"}"#]]);
    refused(&form, "name|size\n-|-\na|7\n", 2, "rule");
    refused(&form, "name,size\n----,----\na,7\n", 2, "rule");
    refused(&form, "name|size\n---|---\na|7\n---|---\n", 4, "rule");
    refused(&whole_rows(), "name  size\n----  ----\na     7\n", 2, "rule");
    refused(&csv(&["x", "{name}"]), " name \n------\n a\n", 2, "rule");
    assert_eq!(words(&form, "name,size\n-,-\n---,---\n"), [["x", "-", "-"], ["x", "---", "---"]]);
    assert_eq!(words(&form, "name|size\n\"--\"|-\n"), [["x", "--", "-"]]);
}

#[test]
fn header_below_a_title_never_becomes_a_job() {
    for file in [
        "Customers,Draft\nname,email\nada,a@x\n",
        "Customers;Draft\nname;amount\nada;12,50\nbob;\n",
        "Customers,May 2026\nname,city\nada,Bern\n",
        "Exported,01.05.26\nname,city\n",
        "Customers, by city\nname,city\nada,Bern\n",
        "Customers\nemail\na@x\n",
        "Customer list,January\nname,city\nAda,Bern\n",
        "customers,2026-05\nname,amount\nada,1\n",
    ] {
        refused(&whole_rows(), file, 2, "line 1 may be a title");
    }
    refused(&whole_rows(), "Report,May\n,\nName,City\nAda,Bern\n", 3, "line 1 may be a title");
    for file in ["Name\nname;email\nada;a@x\n", "Name\nname\nada\n", "Name,List\nid,name\n1,ada\n"]
    {
        refused(&csv(&["x", "{name}"]), file, 2, "line 1 may be a title");
    }
    refused(
        &whole_rows(),
        ",name,city\nfirst,ada,Bern\nlast,bob,Rome\n",
        1,
        "column 1 has no name",
    );
}

#[test]
fn total_and_units_never_become_jobs() {
    for form in [whole_rows(), csv(&["x", "{name?}", "{amount}"])] {
        for rows in [1, 30] {
            let file = format!("name,amount\n{}Total:,\"1,5\"\n,\n", "ada,1\n".repeat(rows));
            refused(&form, &file, rows as u64 + 2, "looks like a total");
            assert_eq!(words(&form, format!("{file}bob,2\n")).len(), rows + 2);
        }
        refused(&form, "name,amount\n,EUR\nada,1\n", 2, "units");
        assert_eq!(words(&form, "name,amount\n,2\nada,1\ntotal,3\n").len(), 3);
    }
}

#[test]
fn first_row_of_words_is_data() {
    for file in [
        "name,city\nada,Bern\nbob,Rome\n",
        "name, city\nada, Bern\nbob, Rome\n",
        "host,address2\nweb,a\nweb2,b2\n",
        "name,2025,2026\nada,1,2\nbob,3,4\n",
        "Name,Width\nada,NA\nbob,2\n",
        "package,version\nada,latest\nbob,1.2\n",
        "name,2025,2026\nada,low,high\nbob,low,low\n",
        "0,1\nada,Bern\nbob,Rome\n",
        "Name,City\r\r\nAda,Bern\r\r\nBob,Rome\r\r\n",
        "name,note\nada,late\nbob,\n",
        "name,id,note\nada,1,none\nbob,2,7\n",
    ] {
        assert_eq!(words(&whole_rows(), file).len(), 2, "{file}");
    }
    let word_first = "Name,Size\nada,huge\nbob,7\n";
    assert_eq!(words(&payload("{name} {size}"), word_first), [["ada huge"], ["bob 7"]]);
}

#[test]
fn placeholder_without_a_column_is_rejected_whatever_its_characters() {
    let names = "Order #|_id|Price in €|Price ($)|% done|#|Name, Vorname|Unnamed: 0|Qty*|Q&A|a+b|\
                 @timestamp|$id|Weight [kg]|(none)|-x|a=b|<5|€|a;b|dc:title|Under $5|C++|user's name|\
                 Size 5\"|exit code #|No. of items|Cal .22|Last,First|Notes...|/path";
    for name in names.split('|') {
        let (word, escaped) = (format!("{{{name}}}"), format!("{{{{{name}}}}}"));
        let header = format!("a,\"{}\"", name.replace('"', "\"\""));
        let form = csv(&["x", "{a}", &word]);
        assert_eq!(words(&form, format!("{header}\n1,2\n")), [["x", "1", "2"]]);
        refused(&form, "a,b\n1,2\n", 1, &format!("there is no column {word}"));
        refused(&form, "a,b\n1,2\n", 1, &format!("write {escaped}"));
        assert_eq!(words(&csv(&["x", "{a}", &escaped]), "a\n1\n"), [["x", "1", &word]]);
    }
    for template in [r#"{"a":"{a}","b":"{Price in €}"}"#, r#"{"a":{a},"b":{_id?}}"#, "{a} { b }"]
    {
        refused(&payload(template), "a\n1\n", 1, "there is no column");
    }
    refused(&csv(&["sh", "-c", "x {Order #}", "{a}"]), "a\n1\n", 1, "there is no column");
    refused(&csv(&["awk", "-v", "n={Qty*}", "1", "{a}"]), "a\n1\n", 1, "there is no column");
    refused(&csv(&["awk", "1", "{a}", "{Qty*}"]), "a\n1\n", 1, "there is no column");
}

#[test]
fn braces_of_other_languages_are_kept() {
    for word in [
        "{} ${b} ${b:-c} {a,b} {,.bak} {1..3} [0-9]{2,3} { x; y; } f() {\n  x\n}",
        "{print $1} { print } { print total } {s+=$2} {n++} {printf \"a\"} {OFS=\"-\"} {$1=\"\"}",
        "{.items[0].name} {b: .c} {.} {/.} up{job=\"x\"} {'b': 1}",
        r#"{ "b" : {"c":{}}, "d":"x{y" } {\"e\":1}"#,
        "{{.Id}} {{ .State.Status }} {{json .}} {{index .Env 0}} {{$.Name}}",
        r#"{{range .Mounts}}{{.Source}}{{"\n"}}{{else}}-{{- end -}}{{end}}"#,
        r#"{{ item }} {{ item | upper }} {{item|upper}} {{vars["b"]}} {{template "x"}}"#,
        "{{if .A}}a{{else -}}b{{end -}}",
        "{{#if x}}y{{/if}}",
        r#"{"query":"{ user { id } } { group(id: 1) { id name } }"}"#,
    ] {
        assert_eq!(words(&csv(&["x", "{a}", word]), "a\n1\n"), [["x", "1", word]]);
    }
    for before in
        ["sh -c", "awk -F : -v n=1", "/bin/jq -r --arg b c", "sed -n -e p -e", "parallel x"]
    {
        let code = "{x=1} {a[i]} {p;q} {/x/d} { b } {#} {t:.2f}";
        let command: Vec<&str> = before.split(' ').chain([code, "{a}"]).collect();
        assert_eq!(words(&csv(&command), "a\n1\n")[0][command.len() - 2], code);
    }
    let json = r#"{"a":{a},"b":{"c":[{}]},"re":"x{2,3}","go":"{{.Id}}"}"#;
    assert_eq!(words(&payload(json), "a\n1\n"), [[json.replace("{a}", "1")]]);
    let mixed = csv(&["x", "{a}", "{{.Id}} {{print}}", "{{{range .A}}}{{.B}}{{{end}}}"]);
    assert_eq!(
        words(&mixed, "a\n1\n"),
        [["x", "1", "{{.Id}} {print}", "{{range .A}}{{.B}}{{end}}"]]
    );
}
