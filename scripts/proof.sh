#!/usr/bin/env bash
# Runs the checks of tests/README.md, and prints one row of results for each:
#
#   proof.sh [--long] [ROW...]
#
# By default, each row does a short run. With --long, it resumes its long run, which takes hours.
# A row whose tool or privilege is missing is reported as skipped. Exit code 1 means that a check failed.
#
# The output of each row is kept in target/proof.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
target=${CARGO_TARGET_DIR:-target}
case $target in /*) ;; *) target=$PWD/$target ;; esac
export CARGO_TARGET_DIR=$target

rows=(simulation planted histories model kill9 kill-full commands at-most-once cuts-ext4 cuts-xfs damage sync-errors fuzz nemesis members hostile overload upgrade)
size=short chosen=()
for word in "$@"; do
    case $word in
    --long) size=long ;;
    -h | --help) sed -n '2,9s/^# \{0,1\}//p' scripts/proof.sh && echo "Rows: ${rows[*]}" && exit 0 ;;
    *)
        case " ${rows[*]} " in
        *" $word "*) chosen+=("$word") ;;
        *) echo "proof.sh: no row $word; there are: ${rows[*]}" >&2 && exit 2 ;;
        esac
        ;;
    esac
done
[ ${#chosen[@]} -gt 0 ] || chosen=("${rows[@]}")
logs=$target/proof/$size
mkdir -p "$logs"
fresh=
[ "$size" = long ] || fresh=--fresh

# Each row is a command; its last line of stdout is what it came to, and exit code 77 or 3 says that it cannot run here.
short_simulation() { rm -rf "$logs/sim" && scripts/check/simulate.sh --hours "${HOURS:-4}" --dir "$logs/sim" ${RAFTQ:+--bin "$RAFTQ"}; }
long_simulation() { scripts/check/simulate.sh --hours "${HOURS:-1000}" --dir "$logs/sim"; }
short_planted() { scripts/check/planted.sh; }
long_planted() { scripts/check/planted.sh; }
short_histories() { RAFTQ_HISTORIES=500 cargo test --locked --test logic linear:: -- --nocapture | grep 'histories,'; }
long_histories() { RAFTQ_HISTORIES=5000 cargo test --locked --test logic linear:: -- --nocapture | grep 'histories,'; }
short_model() { scripts/check/model.sh small; }
long_model() { scripts/check/model.sh middle; }
short_kill9() { rm -rf "$logs/kill9" && scripts/faults/kill9.sh 20 --out "$logs/kill9"; }
long_kill9() { scripts/faults/kill9.sh 300 --out "$logs/kill9"; }
short_kill-full() { scripts/faults/kill_full.sh --kills 8 --jobs 400000; }
long_kill-full() { scripts/faults/kill_full.sh --kills 100 && scripts/faults/kill_full.sh --kills 100 --nodes 5; }
# This seed deals the most telling faults first: node and guard killed, a freeze beyond the lease, both kinds of stop.
short_commands() { scripts/faults/commands.sh --minutes 0.5 --seed 1263; }
long_commands() { scripts/faults/commands.sh --minutes 10 && scripts/faults/commands.sh --minutes 10 --nodes 5 --seed 2 --lease 8s; }
short_at-most-once() { scripts/faults/commands.sh --minutes 2.5 --at-most-once; }
long_at-most-once() { scripts/faults/commands.sh --minutes 10 --at-most-once --lease 8s; }
cuts() { scripts/faults/power_cuts.sh --fs "$1" --cuts "$2" --state "$logs/cuts-$1.json" $fresh; }
short_cuts-ext4() { cuts ext4 5; }
long_cuts-ext4() { cuts ext4 50; }
short_cuts-xfs() { cuts xfs 5; }
long_cuts-xfs() { cuts xfs 50; }
short_damage() { rm -f "$logs/damage" && PROFILE=dev STATE=$logs/damage scripts/faults/damage.sh 5; }
long_damage() { STATE=$logs/damage scripts/faults/damage.sh 100; }
short_sync-errors() { scripts/faults/sync_errors.sh --to 20 --kind sync-eio --state "$logs/sync-errors.json" $fresh; }
long_sync-errors() { scripts/faults/sync_errors.sh --to 200 --state "$logs/sync-errors.json"; }
# Five targets at a time: each is one thread, and has its 30 s.
short_fuzz() {
    cargo fuzz build -s none --fuzz-dir tests/fuzz --target-dir "$target/fuzz/build" >&2 || return
    sed -n 's/^name = "\([a-z]*\)"$/\1/p' tests/fuzz/Cargo.toml | FUZZ_NO_BUILD=1 xargs -P 5 -n 1 scripts/check/fuzz.sh --secs 30 |
        awk '$1 != "target" { print; n++; runs += $2; crashes += $4 } END { print n " targets, " runs " executions, " crashes + 0 " crashes"; exit crashes > 0 }'
}
long_fuzz() {
    scripts/check/fuzz.sh --execs 10000000 |
        awk '{ print } $1 != "target" && NF > 3 { n++; runs += $3; crashes += $4 } END { print n " targets, " runs " executions in all, " crashes + 0 " crashes"; exit crashes > 0 }'
}
short_nemesis() {
    scripts/faults/nemesis.sh --minutes 1 --nodes 5 --out "$logs/nemesis-5"
}
long_nemesis() {
    for nodes in 3 5 7; do scripts/faults/nemesis.sh --minutes 10 --nodes "$nodes" --out "$logs/nemesis-$nodes" || return; done
}
short_members() { scripts/faults/members.sh --minutes 1 --out "$logs/members"; }
long_members() { scripts/faults/members.sh --minutes 60 --out "$logs/members"; }
short_hostile() { cargo test --locked --test load hostile:: -- --include-ignored --nocapture; }
long_hostile() { scripts/faults/hostile.sh; }
short_overload() { scripts/faults/overload.sh 20; }
long_overload() { scripts/faults/overload.sh 180; }
short_upgrade() { scripts/faults/upgrade.sh --orders 1 --kills 0; }
long_upgrade() { scripts/faults/upgrade.sh --orders 18 --kills 12; }

failed=0 absent=() results=()
for row in "${chosen[@]}"; do
    printf '\n== proof: %s, %s\n' "$row" "$size"
    log=$logs/$row.log began=$SECONDS
    "${size}_$row" >"$log" 2>"$log.stderr"
    status=$?
    last=$(grep -v '^[[:space:]]*$' "$log" | tail -n 1 | cut -c1-150)
    # With RAFTQ_REQUIRE_TOOLS=1 a missing tool is a failure. Only 77, a limit of the machine, is not.
    case $status:${RAFTQ_REQUIRE_TOOLS:-} in
    0:*) ;;
    77:* | 3: | 127:) absent+=("$row") last="CANNOT RUN HERE: $(tail -n 1 "$log.stderr" | cut -c1-120)" ;;
    *)
        failed=1 last="FAILED ($status): $last"
        tail -n 25 "$log" "$log.stderr"
        ;;
    esac
    results+=("$(printf '%-12s %5d s  %s' "$row" $((SECONDS - began)) "$last")")
    printf '%s\n' "${results[-1]}"
done

printf '\n%-12s %7s  %s\n' ROW TIME "WHAT IT CAME TO ($size)"
printf '%s\n' "${results[@]}"
if [ ${#absent[@]} -gt 0 ]; then
    printf '\n!!!! NOT RUN HERE: %s. These need root, loop devices, a C compiler, cargo-fuzz or the history of the repository; nothing is proved of them by this run.\n' "${absent[*]}"
fi
exit "$failed"
