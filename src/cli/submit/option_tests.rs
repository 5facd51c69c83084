//! Passes each option of the table alone through the flags, JSON, `get`, copies and sizes.

use clap::{CommandFactory, Parser};
use serde_json::{Value, json};

use crate::cli::show::options_in_words;
use crate::format::job_options::{FLAGS, JobOptions, options_json_for_resubmit};
use crate::format::new_job;
use crate::jobs::job::{JobView, Status};
use crate::jobs::options::{Options, Property, Shown};
use crate::types::JobId;

/// Returns values for a placeholder of the help. `TEXT` has any length.
fn samples(placeholder: &str) -> &'static [&'static str] {
    match placeholder {
        "N" | "0..9" => &["7"],
        "DUR" => &["7s"],
        "DUR|auto" => &["7s", "auto"],
        "TIME" => &["2036-11-27T10:00:00Z"],
        "SIZE" => &["7KiB"],
        "LIST" => &["7", "7,8"],
        "ID" | "ID,..." => &["ID"],
        "NAME=AMOUNT" => &["gpu=7"],
        "NAME=VALUE" | "NAME[=VALUE]" => &["name=TEXT"],
        "started|finished" => &["started"],
        "fail|cancel|run" => &["run"],
        _ => &["TEXT"],
    }
}

/// Returns the flags without which an option is invalid, or has no effect.
fn required_by(long: &str) -> &'static str {
    match long {
        "backoff" | "backoff-max" => "--retries 7",
        "unique-for" | "unique-until" => "--unique key",
        "after-failed" => "--after ID",
        _ => "",
    }
}

/// `get` shows the start time with the status.
const NOT_DESCRIBED: [&str; 2] = ["in", "at"];

const ID: JobId = JobId([10; 16]);

#[derive(Parser)]
#[command(no_binary_name = true)]
struct Flags {
    #[command(flatten)]
    options: JobOptions,
}

fn parse(line: &str) -> JobOptions {
    let line = line.replace("TEXT", "text").replace("ID", &ID.to_string());
    Flags::try_parse_from(line.split_whitespace()).unwrap().options
}

fn options_of(line: &str) -> Options {
    let mut asked = parse(line);
    asked.stdin = asked.stdin_file.take().map(|it| it.display().to_string().into());
    JobOptions::default().or(&asked).options().unwrap().as_deref().cloned().unwrap_or_default()
}

fn options_from_json(mut object: Value) -> Options {
    object["command"] = json!(["true"]);
    let asked = new_job::read(object.to_string().as_bytes()).unwrap();
    let job = new_job::job(asked, ID, &"default".parse().unwrap(), &JobOptions::default());
    job.unwrap().options.as_deref().cloned().unwrap_or_default()
}

fn describe(options: &Options) -> Vec<(&'static str, String)> {
    let job = json!({
        "id": ID, "queue": "default", "status": Status::Pending, "attempt": 0, "output": "",
        "output_cut": false, "created_ms": 0,
    });
    let job = serde_json::from_str(&job.to_string()).unwrap();
    options_in_words(&JobView { options: Options::shared(options.clone()), ..job })
}

#[test]
fn every_job_option_has_a_flag_json_form_description_and_memory_size() {
    let mut grammar = Flags::command();
    grammar.build();
    for flag in FLAGS {
        let argument = grammar.get_arguments().find(|it| it.get_long() == Some(flag.long)).unwrap();
        let values = match argument.get_num_args().unwrap().takes_values() {
            true => samples(&argument.get_value_names().unwrap()[0]),
            false => &[""],
        };
        for value in values {
            check_option(flag.long, value, !flag.row.has(Property::NotCopied));
        }
    }
    // The value stands for the contents of the file.
    check_option("stdin", "TEXT", true);
}

fn check_option(long: &str, value: &str, is_copied: bool) {
    let line = format!("{} --{long} {value}", required_by(long));
    let (asked, options, without) =
        (parse(&line), options_of(&line), options_of(required_by(long)));
    assert_ne!(options, without, "`or` or `options` ignores {line}");
    assert_eq!(parse(&asked.flags()), asked, "`flags` ignores {line}");
    let is_described = describe(&options) != describe(&without);
    assert_eq!(is_described, !NOT_DESCRIBED.contains(&long), "`options_in_words` of {line}");

    let copy: JobOptions =
        serde_json::from_value(options_json_for_resubmit(&options).into()).unwrap();
    let expected = Options::shared(options.clone()).filter(|_| is_copied);
    assert_eq!(copy.options().unwrap(), expected, "`options_json_for_resubmit` of {line}");

    // A request accepts a duration under the key that a response gives it.
    for (key, is_set, value) in options.rows() {
        if let (true, Shown::Number(7000)) = (is_set, value) {
            let mut object = options_json_for_resubmit(&without);
            object.insert(key.into(), 7000.into());
            assert_eq!(options_from_json(object.into()), options, "the key {key}");
        }
    }
    if value.contains("TEXT") {
        let longer = options_of(&line.replace("TEXT", &"text".repeat(6)));
        assert!(longer.memory() >= options.memory() + 20, "`memory` ignores {line}");
    }
    if ["need", "ok-codes", "final-codes"].contains(&long) {
        assert!(options.memory() > options_of("--slots 7").memory(), "`memory` ignores {line}");
    }
}

#[test]
fn copy_has_no_start_time_and_no_relation_to_other_jobs() {
    let flags = "--at 2036-11-27T10:00:00Z --after ID --after-failed run --in-batch ID --owner ann";
    assert!(options_json_for_resubmit(&options_of(flags)).is_empty());
}
