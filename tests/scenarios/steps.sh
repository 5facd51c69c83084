#!/bin/sh
# The task `steps` of the scenarios, as a command. Usage: steps.sh NAME COUNT PAUSE_SECONDS
set -eu
events=$1.events pause=$3
if [ "${4:-}" ]; then
    echo "run:$4:$RAFTQ_FENCE" >>"$events"
    sleep "$pause"
    printf '"%s:%s"' "$4" "$RAFTQ_FENCE"
    exit
fi
values='' number=0
while [ "$number" -lt "$2" ]; do
    values=$values${values:+,}$("$RAFTQ" step "$number" -- sh "$0" "$@" "$number")
    number=$((number + 1))
done
echo "[$values]"
