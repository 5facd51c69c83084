#!/usr/bin/env bash
# Pushes jobs of the Rust example (tests/examples/shop) through two leader kills and a worker
# deploy, with tokens that are restricted to its queue, and checks every result.
#
#   shop.sh [JOBS]      10000 jobs by default
#
#   RAFTQ, SHOP         programs to run instead of building them
#   BASE_PORT           the first of three ports; 7461 by default
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

if [ -z "${SHOP:-}" ]; then
    cargo build --locked --quiet --release --example shop
    SHOP=${CARGO_TARGET_DIR:-target}/release/examples/shop
fi

dir=$(mktemp -d)
# The example finds the nodes through CLUSTER_DIR.
export CLUSTER_DIR=$dir/cluster XDG_CONFIG_HOME=$dir/settings BASE_PORT=${BASE_PORT:-7461}
unset RAFTQ_ADDRS RAFTQ_TOKEN RAFTQ_TOKEN_FILE RAFTQ_CA RAFTQ_CERT
cluster() { scripts/cluster.sh "$@" </dev/null; }
worker='' load=''

clean_up() {
    local pid
    for pid in $worker $load; do kill -KILL "$pid" 2>/dev/null || true; done
    cluster stop >/dev/null || true
    rm -rf "$dir"
}
trap clean_up EXIT

start_worker() {
    RAFTQ_TOKEN=$worker_token "$SHOP" worker </dev/null &
    worker=$!
}

# Counts a fault, which must have happened under load.
count_fault() {
    faults=$((faults + 1))
    kill -0 "$load" 2>/dev/null && return
    echo "the load ended before a fault: use more jobs" >&2
    exit 1
}

kill_leader() {
    local leader
    leader=$(cluster leader)
    cluster kill "$leader" >/dev/null
    count_fault
    echo "killed the leader, node $leader"
    cluster restart "$leader" >/dev/null
}

deploy() {
    local old=$worker
    start_worker
    kill -TERM "$old"
    wait "$old"
    count_fault
    echo "replaced the worker"
}

cluster 3 >/dev/null
worker_token=$(cluster raftq token add shop-worker --role worker --queue shop 2>/dev/null)
web_token=$(cluster raftq token add shop-web --queue shop 2>/dev/null)
"$SHOP" apply
start_worker

mkfifo "$dir/progress"
RAFTQ_TOKEN=$web_token "$SHOP" load "${1:-10000}" 2>"$dir/progress" &
load=$!
faults=0
while read -r line; do
    case $line in
    15% | 65%) kill_leader ;;
    40%) deploy ;;
    *%) ;;
    *) echo "$line" ;;
    esac
done <"$dir/progress"
wait "$load"
load=''
if [ "$faults" != 3 ]; then
    echo "only $faults of 3 faults were injected: use at least 400 jobs" >&2
    exit 1
fi
kill -TERM "$worker"
wait "$worker"
worker=''
echo "passed in $SECONDS s"
