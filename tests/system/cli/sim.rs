//! `raftq sim`: its output, state file and exit codes.

use crate::support::binary::raftq_binary;

fn program(arguments: &[&str]) -> (Option<i32>, String, String) {
    sim(raftq_binary(), arguments)
}

/// Returns the exit code, stdout and stderr of `raftq sim`.
fn sim(binary: &str, arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = std::process::Command::new(binary).arg("sim").args(arguments).output();
    let output = output.unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn output_ends_with_the_seed_and_a_deterministic_hash() {
    let arguments = ["--seed", "1", "--nodes", "3", "--minutes", "1"];
    let (code, first, told) = program(&arguments);
    assert_eq!(code, Some(0), "{told}");
    assert!(told.contains("simulated s per CPU s"), "{told}");
    let last = first.lines().last().unwrap();
    assert!(last.starts_with("seed=1 hash=") && last.len() == "seed=1 hash=".len() + 16, "{last}");
    assert_eq!(program(&arguments).1, first, "the same seed, the same hash");
    let other = program(&["--seed", "2", "--nodes", "3", "--minutes", "1"]).1;
    assert_ne!(first.split_once("hash="), other.split_once("hash="));
}

#[test]
fn state_file_resumes_at_the_next_seed() {
    let path = std::env::temp_dir().join(format!("raftq-sim-{}.json", std::process::id()));
    let state = path.to_str().unwrap();
    for seed in [5, 6] {
        let arguments =
            ["--seed", "5", "--nodes", "3", "--minutes", "1", "--faults", "net", "--state", state];
        let (code, out, told) = program(&arguments);
        assert_eq!(code, Some(0), "{told}");
        assert!(out.starts_with(&format!("seed={seed} ")), "{out}");
    }
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    let state: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(state["seeds_done"], 2, "{text}");
    assert_eq!(state["next_seed"], 7, "{text}");
    assert!(state["simulated_ms"].as_u64().unwrap() >= 120_000, "{text}");
}

/// Seeded bugs exist only in builds with debug assertions.
#[cfg(debug_assertions)]
#[test]
fn violation_is_shrunk_and_exits_with_1() {
    let program = |arguments: &[&str]| sim(env!("CARGO_BIN_EXE_raftq"), arguments);
    let arguments =
        ["--seed", "1", "--nodes", "3", "--minutes", "60", "--bug", "ack-before-sync", "--json"];
    let (code, out, told) = program(&arguments);
    assert_eq!(code, Some(1), "{out}{told}");
    let object: serde_json::Value = serde_json::from_str(out.trim()).unwrap();
    let again = object["again_shrunk"].as_str().unwrap();
    assert!(told.contains(again), "{told}");
    let words: Vec<&str> = again.split(' ').skip(2).collect();
    let (code, out, told) = program(&words);
    assert_eq!(code, Some(1), "{again}\n{out}{told}");
}
