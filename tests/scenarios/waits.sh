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
call() {
    local words
    mapfile -t words <"$name.$label.call"
    "$RAFTQ" call "$label" --within "$duration" "${words[@]}"
}
# Joins the children's lists into one value, without its outer quotation marks.
join() { sed -n 's/^\["\(.*\)"\]$/\1/p' <<<"$1" | paste -sd '\t' | sed 's/\t/","/g'; }
undo() {
    hold
    step undo
    echo '["caught"]'
    exit
}
hold() {
    record hold
    until [ -e "$name.release" ]; do sleep 0.05; done
}

trap 'record finally' EXIT
echo "$RAFTQ_JOB_ID" >>"$name.ids"
record start
echo started >&2
for action; do
    label=${action#*:} value=''
    case ${action%:*} in
    step) step "$label" ;;
    hold) hold ;;
    ignore) trap 'record sigterm' TERM && hold ;;
    poll) trap 'record hold' TERM && hold ;;
    fail) [ -e "$name.release" ] || exit 1 ;;
    bill)
        bill="echo run:$label >>'$name.events'; test -e '$name.release'"
        "$RAFTQ" step "$label" -- sh -c "$bill" || exit 1
        ;;
    deny)
        deny="echo run:$label >>'$name.events'; test -e '$name.release' || exit 124"
        "$RAFTQ" step "$label" -- sh -c "$deny" || exit
        ;;
    work)
        work="printf 'run:$label\nhold\n' >>'$name.events'"
        "$RAFTQ" step "$label" -- sh -c "$work; until [ -e '$name.release' ]; do sleep 0.05; done"
        ;;
    trip) [ "$(grep -cx start "$name.events")" != "$label" ] || exit 1 ;;
    say) value=$label ;;
    big) value=$(head -c "$label" /dev/zero | tr '\0' x) ;;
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
        value=$(wait_for) || undo
        ;;
    call | rescue)
        # Only an answer of the call ends the script here, so that any other error must kill it.
        lists=$(call 2>"$name.error")
        case ${action%:*}:$? in
        call:8) exit 8 ;;
        call:124) exit 124 ;;
        rescue:8) value=failed ;;
        rescue:124) value=timeout ;;
        *) value=$(join "$lists") ;;
        esac
        ;;
    measure) value=$(call | tr -d '[]"\n' | wc -c) ;;
    call-catch)
        trap : TERM
        lists=$(call) || undo
        value=$(join "$lists")
        ;;
    call-inside) "$RAFTQ" step outer -- bash "$0" "$name" "${duration%ms}" "call:$label" ;;
    esac
    if [ "$value" ]; then values=$values${values:+,}\"$value\"; fi
done
echo "[$values]"
