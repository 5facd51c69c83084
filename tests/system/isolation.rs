//! `.cargo/test-runner` builds the binary under test, and hides the developer's cluster and
//! settings.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};

use crate::support::certificates::Folder;
use crate::support::harness::{path_with_raftq, write_executable};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A name that Cargo could give to a test binary.
const TEST_BINARY: &str = "system-0123456789abcdef";

/// Runs a script as Cargo would run a program of that name, with these variables.
fn run(folder: &Folder, name: &str, script: &str, variables: &[(&str, &str)]) -> Output {
    let program = folder.0.join(name);
    write_executable(&program, &format!("#!/bin/sh\n{script}\n"));
    let mut runner = Command::new(Path::new(ROOT).join(".cargo/test-runner"));
    runner.arg(program).current_dir(&folder.0).env_clear().env("PATH", path_with_raftq());
    runner.envs(variables.iter().copied()).output().unwrap()
}

/// Returns the `RAFTQ_*` names that are string literals in the Rust files of a directory.
fn variables_in(directory: &str) -> BTreeSet<String> {
    let mut grep = Command::new("grep");
    grep.args(["-rhoE", "--include=*.rs", r#""RAFTQ_[A-Z0-9_]+""#, directory]).current_dir(ROOT);
    let found = String::from_utf8(grep.output().unwrap().stdout).unwrap();
    found.lines().map(|name| name.trim_matches('"').to_owned()).collect()
}

#[test]
fn cargo_starts_tests_through_the_isolating_test_runner() {
    let directory = std::env::var("CLUSTER_DIR").unwrap_or_default();
    assert!(directory.ends_with("/no-cluster"), "start the tests through .cargo/test-runner");
}

#[test]
fn test_runner_unsets_raftq_env_vars_except_test_only_ones() {
    // These are in `src/`, but only tests and seeded bugs read them.
    let is_for_tests = |name: &&str| {
        ["RAFTQ_TEST_", "RAFTQ_ENTRY_", "RAFTQ_BUG"].iter().any(|it| name.starts_with(it))
    };
    let (in_source, in_tests) = (variables_in("src"), variables_in("tests"));
    let of_product: Vec<&str> =
        in_source.iter().map(String::as_str).filter(|name| !is_for_tests(name)).collect();
    assert!(of_product.contains(&"RAFTQ_TOKEN"), "{of_product:?}");
    // Commands get variables such as RAFTQ_META_USER_ID, whose prefix alone is in the source.
    let is_of_product = |name: &str| {
        of_product.iter().any(|it| name == *it || it.ends_with('_') && name.starts_with(it))
    };
    let all: Vec<_> = in_source.union(&in_tests).map(|name| (name.as_str(), "set")).collect();

    let output = run(&Folder::new("variables"), TEST_BINARY, "env", &all);
    let seen = String::from_utf8(output.stdout).unwrap();
    for (name, _) in all {
        let is_seen = seen.lines().any(|line| line == format!("{name}=set"));
        assert_eq!(is_seen, !is_of_product(name), "{name} in .cargo/test-runner");
    }
}

#[test]
fn test_runner_hides_the_developer_cluster_and_token_from_tests() {
    let folder = Folder::new("isolation");
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    node.set_nonblocking(true).unwrap();
    for directory in [".cluster", ".config/raftq"] {
        fs::create_dir_all(folder.0.join(directory)).unwrap();
    }
    fs::write(folder.0.join(".cluster/addrs"), node.local_addr().unwrap().to_string()).unwrap();
    fs::write(folder.0.join(".config/raftq/token"), "invalid").unwrap();
    let home = [("HOME", folder.0.to_str().unwrap())];
    let stderr = |name, script, variables| {
        String::from_utf8(run(&folder, name, script, variables).stderr).unwrap()
    };

    let list = "raftq --timeout 1s list";
    assert!(stderr(TEST_BINARY, list, &[]).contains("/no-cluster"));
    assert!(node.accept().is_err(), "the test has contacted the developer's cluster");
    let list_there = "raftq --timeout 1s --addrs $(cat .cluster/addrs) list";
    assert!(!stderr(TEST_BINARY, list_there, &home).contains("raftq/token"));

    // `cargo run` sees both.
    assert!(stderr("program", list_there, &home).contains("raftq/token"));
    while node.accept().is_ok() {}
    stderr("program", list, &[]);
    assert!(node.accept().is_ok());
}

#[test]
fn tests_start_only_after_the_release_build_has_succeeded() {
    let folder = Folder::new("release-build");
    fs::create_dir_all(folder.0.join("debug/deps")).unwrap();
    let cargo = folder.0.join("cargo");
    let start = |binary: &str, profile, build: &str| {
        write_executable(&cargo, &format!("#!/bin/sh\n{build}\n"));
        let variables = [
            ("CARGO", cargo.to_str().unwrap()),
            ("CARGO_PKG_NAME", "raftq"),
            ("RAFTQ_TEST_PROFILE", profile),
            ("TESTED_RAFTQ", "stale"),
        ];
        let name = format!("debug/deps/{binary}-0123456789abcdef");
        // Only `load` has no test that matches the filter.
        let test = r#"case $0$1 in
            */load-*--list) ;;
            *--list) echo "name: test" ;;
            *) printf %s "${TESTED_RAFTQ-own}" ;;
        esac"#;
        let output = run(&folder, &name, test, &variables);
        let is_announced = output.stderr.starts_with(b"Building ");
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap(), is_announced)
    };
    let release = format!("{}/release/raftq", folder.0.canonicalize().unwrap().display());
    let nothing_to_do = r#"test -z "$CARGO_PKG_NAME" && echo Finished"#;
    assert_eq!(start("system", "", nothing_to_do), (0, release.clone(), false));
    assert_eq!(start("system", "", "echo Compiling >&2"), (0, release, true));
    assert_eq!(start("system", "", "echo error; exit 101"), (101, String::new(), true));
    assert_eq!(start("system", "dev", "exit 101"), (0, "own".into(), false));
    assert_eq!(start("system", "debug", "true"), (2, String::new(), false));
    assert_eq!(start("load", "", "exit 101"), (0, "own".into(), false));
    assert_eq!(start("logic", "", "exit 101"), (0, "own".into(), false));
}
