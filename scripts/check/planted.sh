#!/usr/bin/env bash
# Breaks one rule of raftq at a time and says which check goes red: planted.sh [--update] [BUG...]
#
# A check that was never seen to fail proves nothing. The bugs are listed in src/seeded_bugs.rs, and only builds with debug
# assertions can have them. Each one must be caught by the simulator (`raftq sim --bug NAME`); where that sees
# only that the rule is broken, the exhaustive model (tests/model) must see the harm that comes of it, and a row says so too.
# Bugs in the policy of sharing are caught by the generated workloads (src/queue/tests/scheduler/workloads) instead.
# Then the same worlds must pass without a bug. Exit code 1 if a bug was not caught or the clean program was.
#
# Each bug is first tried in the world that planted_seeds.txt lists for it. A change to the simulator or to the code that it
# runs can make that world miss the bug; the search then starts at seed 1. --update writes the worlds found to that file.
#
#   SEEDS=120    seeds the simulator may take for a bug
#   MINUTES=2    simulated minutes a seed
#   PROFILE=release-test  what cargo builds; dev builds faster, which suits a single bug
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
seeds_max=${SEEDS:-120} minutes=${MINUTES:-2}
target=${CARGO_TARGET_DIR:-target} profile=${PROFILE:-release-test}
logs=$target/planted
known=scripts/check/planted_seeds.txt update=
if [ "${1:-}" = --update ]; then update=1 && shift; fi
mkdir -p "$logs"

say() { printf '%s\n' "$*" >&2; }

all=$(grep -oE '=> "[a-z-]+"' src/seeded_bugs.rs | cut -d'"' -f2)
bugs=("$@")
[ ${#bugs[@]} -gt 0 ] || mapfile -t bugs <<<"$all"
for bug in "${bugs[@]}"; do
    grep -qx -- "$bug" <<<"$all" || { say "no bug is called $bug; there are:" $all; exit 2; }
done

workload_bugs=" smaller-job-takes-reservation devices-before-job-counts share-ignores-devices endless-takeovers "
targets=()
for bug in "${bugs[@]}"; do
    case $workload_bugs in
    *" $bug "*) targets[0]=--lib ;;
    *) targets[1]=--test=model ;;
    esac
done

say "building ..."
build=$logs/build
if ! cargo test --profile "$profile" --locked "${targets[@]}" --no-run \
    --message-format=json-render-diagnostics >"$build.json" 2>"$build.log"; then
    say "it does not build:"
    tail -n 40 "$build.log" >&2
    exit 1
fi
raftq=$target/${profile/#dev/debug}/raftq
test_binary() { grep -o "\"executable\":\"[^\"]*/deps/$1-[^\"]*\"" "$build.json" | tail -n 1 | cut -d'"' -f4; }
model=$(test_binary model || true) unit_tests=$(test_binary raftq || true)

# The model of tests/model takes these over when the simulator did not see them, and the second ones in any case.
model_bugs=" ack-before-sync vote-not-persisted old-term-commit commit-unverified truncate-without-conflict stale-read snapshot-without-term change-uncommitted "
model_too=" old-term-commit change-uncommitted "

# Has the model search for a bug; says what it saw.
in_model() {
    RAFTQ_BUG=$1 "$model" planted --nocapture >"$logs/$1.model.log" 2>&1 || return
    grep -m1 -oE "^caught .*" "$logs/$1.model.log" | cut -c1-110
}

# Runs the generated workloads with a bug, or with none if the name is empty.
run_workloads() { RAFTQ_BUG=$1 "$unit_tests" scheduler::workloads:: --nocapture; }

# Writes the row of a bug: by, seed and check are set.
row() {
    local took=$((($(date +%s%N) - began) / 1000000))
    printf '%-26s %-10s %6s %6s  %s\n' "$bug" "$by" "${seed:-?}" "$((took / 1000)).$((took % 1000 / 100))" "$check"
}

# Prints the simulator's options for a bug.
options_of() { grep "^$1 " "$known" | cut -s -d' ' -f4- || true; }

# Runs the simulator with a bug: in its known world, and after a miss in seed after seed. Succeeds if nothing catches it.
simulate() {
    local bug=$1 seed='' world='' options
    read -r _ seed world _ < <(grep "^$bug " "$known") || true
    read -ra options <<<"$(options_of "$bug")"
    local sim=("$raftq" sim --bug "$bug" --no-shrink "${options[@]}")
    if [ -n "$seed" ]; then
        "${sim[@]}" --seed "$seed" --world "$world" || return
    fi
    touch "$logs/$bug.searched"
    "${sim[@]}" --seed 1 --seeds "$seeds_max" --minutes "$minutes"
}

# Searches for one bug and writes its rows. Ends with 1 if it was not caught, and with 3 if the simulator is at fault.
search() {
    local bug=$1 log=$logs/$1.log by=- seed=- check='NOT CAUGHT' missed=0 began
    began=$(date +%s%N)
    rm -f "$logs/$bug.searched"
    : >"$logs/$bug.world"
    if [[ $workload_bugs == *" $bug "* ]]; then
        if ! run_workloads "$bug" >"$log" 2>&1 && grep -q '^BROKEN: ' "$log"; then
            by=workloads check=$(grep -m1 '^BROKEN: ' "$log" | cut -c9-118)
        fi
    elif simulate "$bug" >"$log" 2>&1; then
        case $model_bugs in
        *" $bug "*) check=$(in_model "$bug") && by=model || check='NOT CAUGHT' ;;
        esac
    elif ! grep -q BROKEN "$log"; then
        say "the simulator ended without a broken promise (has the profile $profile debug assertions?):"
        tail -n 5 "$log" >&2
        return 3
    else
        by=simulator
        sed -nE "s/^seed=([0-9]+) broken world=([0-9]+).*/$bug \1 \2 $(options_of "$bug")/p" "$log" |
            sed 's/ $//' >"$logs/$bug.world"
        seed=$(awk '{ print $2 "/" $3 }' "$logs/$bug.world")
        check=$(grep -m1 -oE 'BROKEN.*' "$log" | sed -E 's/^BROKEN(: | in world [0-9]+ of seed [0-9]+: )//' | cut -c1-110)
    fi
    [ "$by" != - ] || missed=1
    row
    case $by$model_too in
    simulator*" $bug "*)
        began=$(date +%s%N) by=model seed=-
        check=$(in_model "$bug") || { by=- check='NOT CAUGHT' missed=1; }
        row
        ;;
    esac
    return $missed
}

# The simulator has one thread: there is one search for each core. Rows are written in the order of the bugs.
printf '%-26s %-10s %6s %6s  %s\n' BUG 'CAUGHT BY' WORLD WALL-S CHECK
failed=0 searched=() cores=$(nproc)
# What runs in the background does not hear Ctrl-C.
trap 'trap - INT && kill 0' INT
for bug in "${bugs[@]}"; do
    while [ "$(jobs -rp | wc -l)" -ge "$cores" ]; do wait -n || true; done
    { status=0 && search "$bug" >"$logs/$bug.rows" || status=$?; echo "$status" >"$logs/$bug.status"; } &
done
wait
for bug in "${bugs[@]}"; do
    cat "$logs/$bug.rows"
    case $(<"$logs/$bug.status") in
    0) ;;
    3) exit 1 ;;
    *) failed=1 ;;
    esac
    [ ! -e "$logs/$bug.searched" ] || searched+=("$bug")
done

caught=$(for bug in "${bugs[@]}"; do cat "$logs/$bug.world"; done)
if [ -n "$update" ]; then
    # The first line for each bug wins.
    { grep '^#' "$known"; { echo "$caught"; cat "$known"; } | grep '^[a-z]' | sort -s -u -k1,1; } >"$logs/seeds"
    cp "$logs/seeds" "$known"
elif [ ${#searched[@]} -gt 0 ]; then
    echo "To skip the search next time, run: scripts/check/planted.sh --update ${searched[*]}"
fi

worlds=$(sed -nE 's/^[a-z-]+ ([0-9]+) /--seed \1 --world /p' <<<"$caught" | sort -u)
say "the same worlds without a bug ..."
if ! xargs -r -P "$cores" -L 1 "$raftq" sim <<<"$worlds" >"$logs/clean.log" 2>&1; then
    echo "a check fails without any bug: see $logs/clean.log"
    failed=1
elif [ -n "$unit_tests" ] && ! run_workloads '' >>"$logs/clean.log" 2>&1; then
    echo "a generated workload fails without any bug: see $logs/clean.log"
    failed=1
elif [ $failed = 0 ]; then
    echo "${#bugs[@]} bugs caught, ${#searched[@]} of them after a search; their $(grep -c . <<<"$worlds") worlds pass without a bug"
fi
exit $failed
