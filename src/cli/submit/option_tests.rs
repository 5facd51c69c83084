//! Passes each job option alone through the functions that compile without knowing of it.

use std::collections::BTreeSet;

use clap::{CommandFactory, Parser};
use serde_json::{Value, json};

use crate::cli::show::options_in_words;
use crate::format::job_options::{JobOptions, options_json_for_resubmit};
use crate::format::new_job;
use crate::jobs::command_setup::Setup;
use crate::jobs::job::{JobView, Status};
use crate::jobs::options::{Options, Shown};
use crate::types::JobId;

/// Each flag with a value, after the flag that it requires. `TEXT` has any length.
const SAMPLES: [&str; 34] = [
    "--priority 9",
    "--group TEXT",
    "--owner TEXT",
    "--in 7s",
    "--at 2036-11-27T10:00:00Z",
    "--ttl 7s",
    "--job-timeout 7s",
    "--retries 7",
    "--retries 7 --backoff 7s",
    "--retries 7 --backoff-max 7s",
    "--interruptions 7",
    "--lease 7s",
    "--lease auto",
    "--at-most-once",
    "--tag TEXT",
    "--slots 7",
    "--need gpu=7",
    "--unique TEXT",
    "--unique key --unique-for 7s",
    "--unique key --unique-until started",
    "--after ID",
    "--after ID --after-failed run",
    "--in-batch ID",
    "--meta name=TEXT",
    "--keep-output 7KiB",
    "--on-failure TEXT",
    "--chdir /TEXT",
    "--env NAME=TEXT",
    "--stdout TEXT",
    "--stderr TEXT",
    "--kill-after 7s",
    "--ok-codes 0,7",
    "--final-codes 7",
    // The value stands for the contents of the file.
    "--stdin TEXT",
];

/// A copy starts on its own, and gets its own owner.
const NOT_COPIED: [&str; 5] = ["owner", "at", "after", "after-failed", "in-batch"];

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
    let grammar = Flags::command();
    let mut untested: BTreeSet<_> =
        grammar.get_arguments().filter_map(|it| it.get_long()).collect();
    // Only `submit --array` sets the options of an array, and only `run` the shortest lease.
    // The leader sets `owner_is_admin` and `submitter_queues`, and `raftq call` sets `parent`.
    let without_flag = ["lease_min_ms", "owner_is_admin", "submitter_queues", "parent"];
    let has_flag = |name: &&str| !name.starts_with("array_") && !without_flag.contains(name);
    untested.extend(Setup::TABLE.iter().map(|row| row.0).filter(has_flag));
    for line in SAMPLES {
        let (required, own) = line.rsplit_once("--").unwrap();
        let flag = own.split(' ').next().unwrap();
        let (asked, options, without) = (parse(line), options_of(line), options_of(required));
        assert_ne!(options, without, "`or` or `options` ignores {line}");
        assert_eq!(parse(&asked.flags()), asked, "`flags` ignores {line}");
        let is_described = describe(&options) != describe(&without);
        assert_eq!(is_described, !NOT_DESCRIBED.contains(&flag), "`options_in_words` of {line}");

        let copy: JobOptions =
            serde_json::from_value(options_json_for_resubmit(&options).into()).unwrap();
        let expected = Options::shared(options.clone()).filter(|_| !NOT_COPIED.contains(&flag));
        assert_eq!(copy.options().unwrap(), expected, "`options_json_for_resubmit` of {line}");

        // A request accepts a duration under the key that a response gives it.
        for (key, is_set, value) in options.rows() {
            if let (true, Shown::Number(7000)) = (is_set, value) {
                let mut object = options_json_for_resubmit(&without);
                object.insert(key.into(), 7000.into());
                assert_eq!(options_from_json(object.into()), options, "the key {key}");
            }
        }
        if line.contains("TEXT") {
            let longer = options_of(&line.replace("TEXT", &"text".repeat(6)));
            assert!(longer.memory() >= options.memory() + 20, "`memory` ignores {line}");
        }
        if ["need", "ok-codes", "final-codes"].contains(&flag) {
            assert!(options.memory() > options_of("--slots 7").memory(), "`memory` ignores {line}");
        }
        let setup = serde_json::to_value(&options.setup).unwrap();
        untested.retain(|name| *name != flag && setup.get(name).is_none());
    }
    assert!(untested.is_empty(), "add samples for {untested:?}");
}
