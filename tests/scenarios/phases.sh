#!/usr/bin/env bash
# The task `phases` of the scenarios, as a command. Usage: phases.sh NAME SHAPE CLEANUP_MS
set -eu
name=$1 shape=$2 cleanup_ms=$3

note() {
    local microseconds=${EPOCHREALTIME//[!0-9]/}
    echo "$1@$((microseconds / 1000))" >>"$name.events"
}

# Bash runs a trap during `wait`, but not during another command.
pause() {
    sleep "$1" &
    wait $!
}

abort() {
    note abort
    for ((ms = 0; ms < cleanup_ms; ms += 100)); do
        note cleaning
        sleep 0.1
    done
    note cleaned
    exit 1
}

# The step's own process cleans up, and the script waits for it.
step() {
    trap 'exit 1' TERM
    "$RAFTQ" step a -- bash "$0" "$name" "$1" "$cleanup_ms" in-step
    trap abort TERM
}

trap abort TERM
[ -z "${4:-}" ] || note run:a
case $shape in
outside)
    note hang
    while :; do pause 1; done
    ;;
inside) step outside ;;
wait)
    note wait
    until [ -e "$name.release" ]; do pause 0.02; done
    ;;
commit)
    step wait
    pause 0.3
    note commit
    echo null
    ;;
*) exit 2 ;;
esac
