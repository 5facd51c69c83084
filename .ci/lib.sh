# shellcheck shell=bash
# Settings and helpers shared by the scripts in this directory. Source it from the repository root.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
tools=$target/ci/tools
logs=$target/ci/logs
mkdir -p "$tools" "$logs"

export CARGO_TARGET_DIR=$target
# Everything is built once, so incremental compilation would only cost time.
export CARGO_INCREMENTAL=0
export PATH=$tools/python/bin:$tools/node/node_modules/.bin:$tools/rust/bin:$PATH:/usr/sbin:/sbin
export RAFTQ_PYTHON=$tools/python/bin/python
# A test whose tool is missing fails instead of being skipped.
export RAFTQ_REQUIRE_TOOLS=1

# The commits that count as released, the latest first.
releases=(8e84b4f 04e96b8 43d448b)

step() { printf '\n== %s (after %d s)\n' "$*" "$SECONDS"; }

# The process id of each background job, by name.
declare -A background=()

# start NAME COMMAND...: runs a command in the background, in a process group of its own.
start() {
    local name=$1
    shift
    set -m
    "$@" >"$logs/$name.log" 2>&1 </dev/null &
    background[$name]=$!
    set +m
}

# when_idle COMMAND...: runs a command at the lowest CPU priority, so that it does not delay the
# processes of a test. Use it with `start`: it lowers the priority of the calling subshell.
when_idle() {
    renice -n 19 -p "$BASHPID" >/dev/null
    "$@"
}

# finish NAME: waits for a background job, prints its output, and fails if the job failed.
finish() {
    local name=$1 status=0
    wait "${background[$name]}" || status=$?
    unset "background[$name]"
    cat "$logs/$name.log"
    [ "$status" = 0 ] || echo "FAILED: $name (exit code $status)" >&2
    return "$status"
}

stop_background() {
    local pid
    for pid in "${background[@]}"; do kill -TERM -- "-$pid" 2>/dev/null || true; done
    wait
}
trap stop_background EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

# Sets RAFTQ_OLD_<commit> for each release that has a prebuilt binary next to the checkout.
# scripts/faults/upgrade.sh builds the others from their commits.
find_released_binaries() {
    local commit variable archive binary
    for commit in "${releases[@]}"; do
        variable=RAFTQ_OLD_$commit
        archive=${RAFTQ_RELEASED_DIR:-../shared/released}/$commit/raftq-$(uname -m)-linux.xz
        binary=$tools/raftq-$commit
        if [ -n "${!variable:-}" ]; then
            echo "release $commit: ${!variable}"
        elif [ -f "$archive" ] && xz -dc "$archive" >"$binary" && chmod +x "$binary" &&
            "$binary" --version >/dev/null; then
            export "$variable=$binary"
            echo "release $commit: $archive"
        else
            echo "release $commit: no usable prebuilt binary, so it is built from its commit if needed"
        fi
    done
}
