#!/usr/bin/env bash
# The task `waits` of the scenarios, as a command. Usage: waits.sh NAME MS ACTION...
# It has no `set -e`, because a wait must stop a script without that.
name=$1 duration=$2ms values=''
shift 2
if [ -e "$name.actions" ]; then
    read -ra actions <"$name.actions"
    set -- "${actions[@]}"
fi

record() { echo "$1" >>"$name.events"; }
step() { "$RAFTQ" step "$1" -- sh -c "echo run:$1 >>'$name.events'"; }
wait_for() { "$RAFTQ" wait-for "$label" --within "$duration" "$@"; }
hold() {
    record hold
    until [ -e "$name.release" ]; do sleep 0.05; done
}

trap 'record finally' EXIT
record start
echo started >&2
for action; do
    label=${action#*:} value=''
    case ${action%:*} in
    step) step "$label" ;;
    hold) hold ;;
    fail) [ -e "$name.release" ] || exit 1 ;;
    sleep) "$RAFTQ" sleep "$label" "$duration" ;;
    wait) value=$(wait_for --default timeout | cat) ;;
    need) value=$(wait_for) || exit ;;
    round) value=$(wait_for --signal message --default timeout) ;;
    peek) value=$(duration=0s wait_for --signal message --default timeout) ;;
    try)
        charge="grep -qx run:$label '$name.events' && [[ $label != down* ]]; code=\$?"
        charge="$charge; echo run:$label >>'$name.events'; exit \$code"
        if "$RAFTQ" step "$label" -- bash -c "$charge"; then
            echo "[\"$label\"]"
            exit
        fi
        ;;
    catch)
        trap : TERM
        if ! value=$(wait_for); then
            hold
            step undo
            echo '["caught"]'
            exit
        fi
        ;;
    esac
    if [ "$value" ]; then values=$values${values:+,}\"$value\"; fi
done
echo "[$values]"
