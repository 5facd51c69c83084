#!/usr/bin/env bash
# Builds interpreter.rs with the client library of the newest release, and prints its path.
set -euo pipefail
folder=$(realpath -m "${1:?usage: $0 DIRECTORY}")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
read -r _ commit _ < <(tail -n 1 tests/released/releases.txt)

mkdir -p "$folder/raftq" "$folder/src"
git archive "$commit" | tar -x -C "$folder/raftq"
cp tests/programs/interpreter.rs "$folder/src/main.rs"
cp tests/programs/wait_interpreter.rs "$folder/src"
cp "$folder/raftq/Cargo.lock" "$folder"
cat >"$folder/Cargo.toml" <<'EOF'
[package]
name = "released_interpreter"
edition = "2024"

[workspace]
exclude = ["raftq"]

[dependencies]
env_logger = { version = "0.11", default-features = false }
futures = { version = "0.3", default-features = false, features = ["std"] }
log = "0.4"
raftq = { path = "raftq", default-features = false, features = ["json"] }
serde = { version = "1", features = ["derive"] }
serde_json = "1"
tokio = { version = "1", features = ["macros", "rt-multi-thread", "signal", "time"] }

[profile.dev]
debug = false
incremental = false
EOF
cargo build --quiet --manifest-path "$folder/Cargo.toml" --target-dir "$folder/target"
echo "$folder/target/debug/released_interpreter"
