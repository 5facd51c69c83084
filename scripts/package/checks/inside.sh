#!/usr/bin/env bash
# What trial.sh runs inside its container. P1 to P13 are the rules in scripts/package/README.md.
set -Eeuo pipefail
[ -e /trial/new.deb ] || { echo "this deletes /var/lib/raftq, and is for the container of trial.sh only" >&2; exit 2; }
trap 'echo "line $LINENO failed: $BASH_COMMAND"; journalctl --no-pager -n 25 -u "raftq*"' ERR
cd /trial

step() { printf '\n== %s (after %d s)\n' "$*" "$SECONDS"; }
same() { [ "$1" = "$2" ] || { echo "expected '$2', got '$1'"; return 1; }; }
fails() { ! "$@"; }
unit() { systemctl show --value --property "$1" raftq; }
unit_has() { [ "$(unit "$1")" = "$2" ]; }
count() { raftq list --json --limit 1000 "$@" | wc -l; }
package() { dpkg "$@" | sed '/^(Reading\|^Selecting\|^Preparing/d'; }
hello() { same "$(raftq --timeout 60s submit --wait -- echo hello 2>/dev/null)" hello && echo "submit --wait: hello"; }
eventually() {
    local end=$((SECONDS + 90))
    until "$@"; do
        [ $SECONDS -lt $end ] || { echo "not within 90 s: $*"; return 1; }
        sleep 0.1
    done
}

# Starts commands that run until release_commands, and fail at a SIGTERM.
hold_commands() {
    gate=$(mktemp -d) held=()
    chmod 777 "$gate"
    for n in 1 2 3; do
        held+=("$(raftq submit -- sh -c "trap 'exit 1' TERM; echo >>$gate/ran$n; until [ -e $gate/open ]; do sleep 0.1; done")")
        eventually test -s "$gate/ran$n"
    done
}
release_commands() { touch "$gate/open"; }
held_commands_completed() {
    raftq --timeout 60s wait "${held[@]}" >/dev/null
    same "$(cat "$gate"/ran* | wc -l) runs, $(count --status failed) failed" "3 runs, 0 failed"
    echo "3 commands completed, each ran once"
}

step "install, under $(systemctl --version | sed -n 1p)"
same "$(cat /proc/1/comm)" systemd
package --install new.deb
same "$(unit ActiveState) $(unit UnitFileState)" "inactive disabled"
same "$(stat -c '%U:%G %a' /var/lib/raftq /etc/raftq/raftq.toml | xargs)" "raftq:raftq 750 root:raftq 640"
same "$(systemd-analyze verify --man=no raftq.service raftq-commands.service raftq-worker.service 2>&1)" ""
raftq config check

step "start, and reload"
systemctl enable --now raftq
raftq health
hello
same "$(raftq submit --wait -- sh -c 'echo $(id -un) $PWD' 2>/dev/null)" "raftq-commands /var/lib/raftq-commands/work"
pid=$(unit MainPID)
systemctl reload raftq
hello
same "$(unit MainPID)" "$pid"

step "P13: a command is no admin, and its worker's token returns unless it was revoked"
fails raftq submit --wait -- raftq token add kept --role admin
fails raftq submit --wait -- ls /var/lib/raftq
systemctl stop raftq-commands raftq
rm -r /var/lib/raftq/data
systemctl start raftq
hello
raftq token revoke "$(cut -d_ -f2 /etc/raftq/commands.token)"
systemctl stop raftq-commands
systemctl restart raftq
eventually systemctl --quiet is-failed raftq-commands
same "$(raftq token list --json)" ""
rm /etc/raftq/commands.token
systemctl restart raftq-commands
hello

# The remaining steps need a node that runs commands.
give_node_slots() {
    sed -i 's|^slots = 0|slots = 4\ncommand-dir = "/var/lib/raftq/work"|' /etc/raftq/raftq.toml
}
systemctl disable --now raftq-commands
give_node_slots
systemctl restart raftq
same "$(systemctl show --value --property ActiveState raftq-commands)" inactive

step "a worker under its own user"
raftq token add mailer --role worker --queue mail | install -o raftq-worker -m 600 /dev/stdin /etc/raftq/worker.token
printf '%s\n' 'queue = ["mail"]' 'exec = ["sh", "-ec", "raftq progress 50; cat; id -un"]' >>/etc/raftq/worker.toml
systemctl start raftq-worker
same "$(raftq --timeout 60s submit --wait --queue mail --payload 'sent by ' 2>/dev/null)" "sent by raftq-worker"
systemctl stop raftq-worker

step "a command worker under its own user, whose command outlives a restart of the node"
raftq token add commands --role worker --commands | install -o raftq-commands -m 600 /dev/stdin /etc/raftq/commands.token
printf '%s\n' 'name = "commands"' 'tag = ["separate"]' >>/etc/raftq/commands.toml
raftq config check /etc/raftq/commands.toml
systemctl start raftq-commands
gate=$(mktemp -d)
chmod 777 "$gate"
job=$(raftq submit --tag separate --lease 2m -- sh -ec "echo >>$gate/ran; until [ -e $gate/open ]; do sleep 0.1; done
    raftq progress 50; echo \$(id -un) \$PWD")
eventually test -s "$gate/ran"
systemctl restart raftq
raftq cluster ready --wait
release_commands
raftq --timeout 60s worker drain commands --wait
raftq --timeout 60s wait "$job" >/dev/null
same "$(raftq result "$job"), $(wc -l <"$gate/ran") run" "raftq-commands /var/lib/raftq-commands/work, 1 run"
eventually fails systemctl --quiet is-active raftq-commands

step "P5: the package is installed again while commands run"
pid=$(unit MainPID)
hold_commands
package --install new.deb
hello
same "$(unit MainPID)" "$pid"

step "P1: a stop while they still run"
systemctl stop --no-block raftq
eventually unit_has StatusText stopping
release_commands
eventually unit_has ActiveState inactive
same "$(unit Result)" success
systemctl start raftq
held_commands_completed

step "P3: the watchdog is fed, and restarts a frozen node"
fed=$(unit WatchdogTimestampMonotonic)
eventually fails unit_has WatchdogTimestampMonotonic "$fed"
kill -STOP "$(unit MainPID)"
eventually unit_has NRestarts 1
journalctl --no-pager -o cat -u raftq | grep 'Watchdog timeout'
hello

step "P4, P11: a misspelt key is not retried"
echo 'slotz = 2' >>/etc/raftq/raftq.toml
fails raftq config check
fails systemctl restart raftq 2>/dev/null
same "$(unit ActiveState) $(unit ExecMainStatus)" "failed 2"
sed -i '$d' /etc/raftq/raftq.toml

step "a missing command directory is waited for, past the start timeout and across a restart"
sed -i 's|^command-dir = .*|command-dir = "/srv/late"|' /etc/raftq/raftq.toml
fails systemctl start raftq 2>/dev/null
same "$(unit Result) $(unit ExecMainStatus)" "exit-code 1"
eventually unit_has SubState start
eventually fails unit_has StatusText ""
unit StatusText | grep /srv/late
mkdir /srv/late
eventually unit_has ActiveState active
hello
systemctl stop raftq
sed -i 's|/srv/late|/var/lib/raftq/work|' /etc/raftq/raftq.toml

step "P4: a damaged directory is given up, and the reason stays in sight"
cp -a /var/lib/raftq/data whole
find /var/lib/raftq/data -type f -size +0 -exec dd if=/dev/urandom of={} bs=64 count=1 conv=notrunc status=none \;
fails systemctl start raftq 2>/dev/null
eventually unit_has ActiveState failed
echo "exit code $(unit ExecMainStatus), $(unit NRestarts) restarts"
unit StatusText | grep /var/lib/raftq/data
rm -r /var/lib/raftq/data
mv whole /var/lib/raftq/data
systemctl reset-failed raftq
systemctl start raftq raftq-worker
hello

step "remove, and purge"
systemctl start raftq-commands
package --remove raftq
fails pgrep -u raftq,raftq-commands,raftq-worker
test ! -e /usr/bin/raftq -a -e /etc/raftq/raftq.toml
package --purge raftq
same "$(find /etc /usr -name '*raftq*')" ""
test -n "$(ls /var/lib/raftq/data)"
rm -r /var/lib/raftq

# That release had no package, config file or notifications: this is its program with a unit that fits it.
step "a package of the first release, with jobs"
mkdir -p old/DEBIAN old/lib/systemd/system
dpkg-deb --field new.deb | sed 's/^Version: .*/Version: 0.1.0/' >old/DEBIAN/control
cat >old/lib/systemd/system/raftq.service <<END
[Service]
User=raftq
StateDirectory=raftq
ExecStart=/usr/bin/raftq node --id 1 --listen 127.0.0.1:7101 --peers 1=127.0.0.1:7101 --data /var/lib/raftq/data
KillMode=mixed
END
dpkg-deb -Znone --build old old.deb >/dev/null
package --install old.deb
systemctl daemon-reload
systemctl start raftq
hello
seq 100 | sed 's/.*/{"command":["echo","&"]}/' | raftq submit --batch - >ids
xargs raftq --timeout 60s wait <ids >/dev/null
seq 100 | sed 's/.*/{"queue":"later","payload":"&"}/' | raftq submit --batch - >>ids
raftq cron add yearly '0 0 1 1 *' -- true
# The new program prints more keys.
all_jobs() {
    while read -r id; do
        raftq get --json "$id" | grep -oE '"(id|queue|status|output)":"[^"]*"' | sort -u | xargs
    done <ids
}
all_jobs >before

step "the new program on the old data"
systemctl stop raftq
package --install new.deb
give_node_slots
systemctl start raftq
same "$(systemctl show --value --property ActiveState raftq-commands)" inactive
cmp "/proc/$(unit MainPID)/exe" /usr/bin/raftq
hello
all_jobs | diff before -
echo "$(wc -l <before) jobs are as they were, $(count --status pending) of them pending"
raftq cron list | grep yearly
# P6: in an upgraded cluster commands inherit the node's variables.
raftq submit --wait -- env >variables 2>/dev/null
grep -q ^INVOCATION_ID= variables
fails grep -E '^(NOTIFY_SOCKET|WATCHDOG_)' variables
package --purge raftq
fails pgrep -u raftq
touch passed
