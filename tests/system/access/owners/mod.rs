//! Only its owner or an admin changes a command, by any route. `table.txt` lists the routes.

mod calls;
mod completeness;
mod switch;
mod variables;

use serde_json::Value;

use self::calls::{Caller, Response};
use crate::support::harness::{Cluster, until};
use crate::support::http;
use crate::support::probe::add_token;
use crate::support::repeat::repeat;

/// How often a call is tried if the cluster is unavailable.
const TRIES_MAX: u32 = 5;

const CALLERS: [&str; 3] = ["alice", "bob", "admin"];

struct Row {
    /// The calls with which Alice creates the jobs.
    given: String,
    /// The outcome for each of [`CALLERS`].
    expected: Vec<String>,
    call: String,
}

fn table() -> Vec<Row> {
    let text = std::fs::read_to_string("tests/system/access/owners/table.txt").unwrap();
    let (mut given, mut rows) = ("", Vec::new());
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (head, call) = line.split_once(" | ").expect(line);
        if head == "given" {
            given = call;
        } else {
            let expected: Vec<String> = head.split_whitespace().map(String::from).collect();
            assert_eq!(expected.len(), CALLERS.len(), "{line}");
            rows.push(Row { given: given.into(), expected, call: call.into() });
        }
    }
    rows
}

/// Unused ids and an unused queue, for the placeholders of one call.
struct Names([(&'static str, String); 4]);

impl Names {
    fn new() -> Self {
        let id = || format!("{:032x}", fastrand::u128(..));
        Self([
            ("{id}", id()),
            ("{second}", id()),
            ("{new}", id()),
            ("{queue}", format!("q{}", id())),
        ])
    }

    fn fill(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }
}

/// Three nodes with owners and the cron `c`, and without workers.
struct Lab {
    cluster: Cluster,
    /// The tokens of [`CALLERS`].
    tokens: [String; 3],
}

impl Lab {
    fn start() -> Self {
        let cluster = Cluster::start("owners", 3, &["--slots", "0"]);
        let flag = |name| if name == "admin" { "--role=admin" } else { "--commands" };
        let tokens = CALLERS.map(|name| add_token(&cluster, name, &[flag(name)]));
        until("the cluster's level", || {
            cluster.raftq(&["auth", "owners", "on"]).status.success().then_some(())
        });
        cluster.ok(&["cron", "add", "c", "@yearly", "--", "true"]);
        let lab = Self { cluster, tokens };
        // After a read, a node has applied the tokens.
        for node in lab.cluster.ids() {
            lab.read(node, "jobs");
        }
        lab
    }

    fn caller(&self, name: &str, node: usize) -> Caller<'_> {
        let token = &self.tokens[CALLERS.iter().position(|it| *it == name).unwrap()];
        Caller { addr: self.cluster.addr(node), token }
    }

    fn leader_and_follower(&self) -> [usize; 2] {
        let leader = self.cluster.leader();
        [leader, leader % 3 + 1]
    }

    fn read(&self, node: usize, path: &str) -> Value {
        let get = || http::get(self.cluster.addr(node), &format!("/api/v1/{path}"));
        until(path, || Some(get()).filter(|it| [200, 404].contains(&it.status))).json()
    }

    fn state(&self, node: usize, names: &Names) -> [Value; 3] {
        let read = |path| self.read(node, &names.fill(path));
        [
            read("jobs?queue={queue}")["jobs"].take(),
            read("jobs/{id}"),
            read("jobs/{id}/checkpoints"),
        ]
    }

    fn term(&self, node: usize) -> Option<String> {
        self.cluster.text_value(node, "raft", "term")
    }

    /// Tries a row on new jobs. Returns the outcome as the table writes it, and the response.
    fn try_row(&self, row: &Row, name: &str, node: usize) -> (&'static str, String) {
        repeat(&row.call, TRIES_MAX, || {
            let (names, term) = (Names::new(), self.term(node));
            let given = self.caller("alice", node).call(&names.fill(&row.given));
            let before = self.state(node, &names);
            let (response, text) = self.caller(name, node).call(&names.fill(&row.call));
            let has_changed = self.state(node, &names) != before;
            // After an election, a resent request can find that it has already been applied.
            if [given.0, response].contains(&Response::Unavailable) || self.term(node) != term {
                return Err(format!("the cluster was unavailable: {text}"));
            }
            assert_eq!(given.0, Response::Accepted, "{}: {}", row.given, given.1);
            let outcome = match (response, has_changed) {
                (Response::Accepted, true) => "changes",
                (Response::Accepted, false) => "no-op",
                (Response::Denied, false) => "denied",
                (_, false) => "error",
                (_, true) => "rejected after a change",
            };
            Ok((outcome, text))
        })
    }
}

/// Tries the whole table through the leader (0) or a follower (1).
fn check_table(place: usize) {
    let (lab, mut faults) = (Lab::start(), Vec::new());
    let node = lab.leader_and_follower()[place];
    for row in table() {
        for (name, expected) in CALLERS.iter().zip(&row.expected).filter(|(_, it)| *it != "-") {
            let (outcome, text) = lab.try_row(&row, name, node);
            if outcome != expected {
                faults.push(format!("{name}: {}: {outcome}, not {expected}: {text}", row.call));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn owner_permissions_are_enforced_through_the_leader() {
    check_table(0);
}

#[test]
fn owner_permissions_are_enforced_through_a_follower() {
    check_table(1);
}
