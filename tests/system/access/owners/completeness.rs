//! Enumerates the ways into a node. Each must be in the table, read-only, or closed to submitters.

use std::collections::BTreeSet;
use std::fs;

use raftq::jobs::access::Right;
use raftq::net::text::command::{VERBS, parse};
use raftq::wire::kind;

use super::calls::Response;
use super::{Lab, Names, Row, table};
use crate::support::harness::until;
use crate::support::samples::{Any, samples};

#[test]
fn permission_tests_cover_every_change_a_submitter_can_request() {
    let (lab, rows) = (Lab::start(), table());
    for node in lab.leader_and_follower() {
        check_requests(&lab, node, &rows);
        check_routes(&lab, node, &rows);
        check_page_actions(&lab, node, &rows);
        check_text_commands(&lab, node, &rows[0]);
    }
}

fn has_call(rows: &[Row], start: &str) -> bool {
    rows.iter().flat_map(|row| row.call.split(" && ")).any(|call| call.starts_with(start))
}

/// Repeats a call while the cluster is unavailable.
pub(super) fn settled(call: impl Fn() -> (Response, String)) -> (Response, String) {
    until("a response", || Some(call()).filter(|it| it.0 != Response::Unavailable))
}

fn check_requests(lab: &Lab, node: usize, rows: &[Row]) {
    let mut unseen: Vec<_> = kind::ALL.into_iter().filter(|it| kind::is_request(it.0)).collect();
    for (_, _, sample) in samples() {
        let Any::Request(request) = sample else { continue };
        let name = kind::name(request.call().kind).unwrap();
        unseen.retain(|it| it.1 != name);
        if request.call().is_change() && !has_call(rows, &format!("{name} ")) {
            assert!(
                matches!(request.call().needs, Right::Admin | Right::Work),
                "add {name} to the table"
            );
            let (response, text) = settled(|| lab.caller("bob", node).request(&request));
            assert_eq!(response, Response::Denied, "{name}: {text}");
        }
    }
    assert!(unseen.is_empty(), "these requests have no sample: {unseen:?}");
}

fn check_routes(lab: &Lab, node: usize, rows: &[Row]) {
    let description = lab.read(node, "openapi.json");
    for (path, methods) in description["paths"].as_object().unwrap() {
        let path = path.trim_start_matches("/api/v1").trim_start_matches('/');
        for method in methods.as_object().unwrap().keys().filter(|it| *it != "get") {
            let route = format!("{} {path} ", method.to_uppercase());
            if !has_call(rows, &route) {
                // The job does not exist, so only the caller's role can cause a denial.
                let call = Names::new().fill(&route).replace("{name}", "x") + "{}";
                let (response, text) = settled(|| lab.caller("bob", node).call(&call));
                assert_eq!(response, Response::Denied, "add {route}to the table: {text}");
            }
        }
    }
}

/// Actions have no table of their own, so this tries every word that their source quotes.
fn check_page_actions(lab: &Lab, node: usize, rows: &[Row]) {
    let files = fs::read_dir("src/web/pages/actions").unwrap();
    let source: String = files.map(|it| fs::read_to_string(it.unwrap().path()).unwrap()).collect();
    let is_word =
        |it: &&str| it.len() > 1 && it.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let words: BTreeSet<&str> = source.split('"').filter(is_word).collect();
    assert!(words.contains("cancel") && words.contains("retry-workflow"));
    let respond = |word: &str| {
        let (_, text) = settled(|| lab.caller("bob", node).call(&format!("page do={word}")));
        text.replace(&format!("{word:?}"), "")
    };
    let unknown = respond("no-such-action");
    let unlisted = words.into_iter().filter(|word| !has_call(rows, &format!("page do={word}&")));
    let missing: Vec<_> = unlisted.filter(|word| respond(word) != unknown).collect();
    assert!(missing.is_empty(), "add these page actions to the table: {missing:?}");
}

fn check_text_commands(lab: &Lab, node: usize, row: &Row) {
    let names = Names::new();
    let given = settled(|| lab.caller("alice", node).call(&names.fill(&row.given)));
    assert_eq!(given.0, Response::Accepted);
    let before = lab.state(node, &names);
    for (verb, arguments, _, example) in VERBS {
        let line =
            if arguments == "ID" { names.fill(&format!("{verb} {{id}}")) } else { example.into() };
        assert!(
            matches!(parse(&line).unwrap().needs(), Right::Any | Right::Read),
            "add {verb} to the table"
        );
        for token in &lab.tokens {
            lab.cluster.text(node, &format!("auth {token}\n{line}\nquit\n"));
        }
    }
    assert_eq!(lab.state(node, &names), before);
}
