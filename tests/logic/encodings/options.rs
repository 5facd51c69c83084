//! The encoding, accounted size and identity of each job option. Nodes store or compare all three.
//!
//! A line of `options.txt` has four fields, separated by tabs: the options in JSON, their
//! encoding, their size, and the fingerprint of a job that has them. Never change a line. The
//! last line has every option.

use raftq::format::job_options::JobOptions;
use raftq::jobs::options::{Options, Setup};
use raftq::queue::job::{Kind, job_content};
use raftq::types::{Level, QueueName};

const RECORDED: &str = include_str!("options.txt");

/// Reads the keys of a request or, after `stored`, those of a frame.
fn parse(json: &str) -> Options {
    if let Some(json) = json.strip_prefix("stored ") {
        return serde_json::from_str(json).unwrap();
    }
    let asked: JobOptions = serde_json::from_str(json).unwrap();
    asked.options().unwrap().as_deref().cloned().unwrap_or_default()
}

fn record(json: &str) -> String {
    let options = parse(json);
    let identity = job_content(&QueueName::default(), Kind::Command, b"", Some(&options));
    format!("{json}\t{}\t{}\t{identity:?}", hex::encode(options.to_bytes()), options.memory())
}

#[test]
fn options_keep_their_recorded_bytes_size_and_identity() {
    for line in RECORDED.lines() {
        assert_eq!(record(line.split('\t').next().unwrap()), line);
    }
}

/// A node of the previous release would stop at a log entry with an option that it does not know.
#[test]
fn new_options_require_a_new_level() {
    let all =
        serde_json::to_value(parse(RECORDED.lines().last().unwrap().split('\t').next().unwrap()));
    let all = all.unwrap();
    for row in Options::ROWS.iter().chain(Setup::ROWS) {
        let is_recorded = all.get(row.name).or(all["setup"].get(row.name)).is_some();
        assert!(is_recorded || row.level == Level::NEWEST, "{} needs the newest level", row.name);
    }
    assert_eq!(parse(r#"stored {"setup":{"submitter_queues":["a"]}}"#).level(), Level::CALLS);
    assert_eq!(parse(r#"{"priority":9,"chdir":"/"}"#).level(), Level::FLOOR);
}
