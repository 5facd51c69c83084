#!/usr/bin/env bash
# What run.sh runs inside its guest: the groups in /trial/groups, each on a new cluster.
# shellcheck disable=SC2016 # Commands expand their own variables.
set -Eeuo pipefail
[ -e /trial/groups ] || { echo "for the guest only: it deletes /var/lib/raftq" >&2; exit 2; }
cd /trial
SERVICES=(raftq-commands raftq-worker raftq)

same() { [ "$1" = "$2" ] || { echo "expected '$2', got '$1'"; return 1; }; }
contains() { [[ $1 == *"$2"* ]] || { echo "expected '$2' in '$1'"; return 1; }; }
unit() { systemctl show --value --property "$2" "$1"; }
job() { raftq --timeout 60s get --json "$1" | jq -r "$2"; }
job_is() { [ "$(job "$1" "$2")" = true ]; }
finish() { eventually job_is "$1" '.finished_ms != null'; }
output() { raftq --timeout 60s submit --wait "$@" 2>/dev/null; }
is_healthy() { [ "$(docker inspect --format '{{.State.Health.Status}}' "$1")" = healthy ]; }
pids() { systemctl show --value --property MainPID "${SERVICES[@]}" | xargs; }
# logged SERVICE OPTION...: prints the log of the service's current process.
logged() {
    journalctl --sync
    journalctl -o cat "_SYSTEMD_INVOCATION_ID=$(unit "$1" InvocationID)" "${@:2}"
}
eventually() {
    local end=$((SECONDS + 90))
    until "$@"; do
        [ $SECONDS -lt $end ] || { echo "not within 90 s: $*"; return 1; }
        sleep 1
    done
}

# drop_in SERVICE SETTING...
drop_in() {
    printf '%s\n' '[Service]' "${@:2}" |
        install -D -m 644 /dev/stdin "/etc/systemd/system/$1.service.d/trial.conf"
    systemctl daemon-reload
}

stop_all() {
    systemctl stop "${SERVICES[@]}" 2>/dev/null || true
    systemctl reset-failed
    rm -rf /var/lib/raftq*/data /etc/systemd/system/raftq*.service.d /dev/shm/*
}

# install_new SETTING...: restores the packaged config files, and adds settings for the node. The
# node gets slots, and the command worker starts only on request, so that a group can test both.
install_new() {
    stop_all
    [ -e /usr/share/raftq/raftq.toml ] || dpkg --install new.deb >/dev/null
    cp /usr/share/raftq/*.toml /etc/raftq
    systemctl --quiet disable raftq-commands
    sed -i 's|^slots = 0|slots = 4\ncommand-dir = "/var/lib/raftq/work"|' /etc/raftq/raftq.toml
    printf '%s\n' "$@" >>/etc/raftq/raftq.toml
    systemctl daemon-reload
}

start_node() {
    systemctl start raftq
    raftq --timeout 60s cluster ready --wait >/dev/null
}

# Starts raftq-commands, which runs the jobs with the tag `separate`.
start_worker() {
    raftq token add commands --role worker --commands 2>/dev/null |
        install -o raftq-commands -m 600 /dev/stdin /etc/raftq/commands.token
    echo 'tag = ["separate"]' >>/etc/raftq/commands.toml
    systemctl start raftq-commands
}

# Starts raftq-worker, which returns the payloads of the queue `echo`.
start_payload_worker() {
    raftq token add echo --role worker --queue echo 2>/dev/null |
        install -o raftq-worker -m 600 /dev/stdin /etc/raftq/worker.token
    printf '%s\n' 'queue = ["echo"]' 'exec = ["cat"]' >>/etc/raftq/worker.toml
    systemctl start raftq-worker
}

# hold NAME OPTION...: starts a command that runs until `release NAME`, and prints its id.
hold() {
    raftq submit --at-most-once --lease 5m "${@:2}" -- \
        sh -c 'touch $0.up; until [ -e $0.go ]; do sleep 1; done' "/dev/shm/$1"
    eventually test -e "/dev/shm/$1.up" >&2
}

# release NAME ID
release() {
    touch "/dev/shm/$1.go"
    finish "$2"
    same "$(job "$2" .status)" completed
}

# hang_once NAME OPTION...: starts a command whose first attempt hangs, and prints its id.
hang_once() {
    raftq submit --lease 1h "${@:2}" -- \
        sh -c '[ $RAFTQ_ATTEMPT = 2 ] || { touch $0; sleep 3000; }' "/dev/shm/$1"
    eventually test -e "/dev/shm/$1" >&2
}

has_restarted() {
    finish "$1"
    same "$(job "$1" '[.status, .timeline[].cause // empty] | join(" ")')" "completed worker_lost"
}

group_upgrade() {
    stop_all
    dpkg --purge raftq >/dev/null 2>&1
    dpkg --install old.deb >/dev/null
    sed -i 's/^slots = .*/slots = 3/' /etc/raftq/*.toml
    start_node
    start_worker
    start_payload_worker
    held=$(hold worker --tag separate)
    before=$(pids)
    sha256sum /etc/raftq/* >configs
    # apt would spend most of its time reading these.
    rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin
    DEBIAN_FRONTEND=noninteractive apt-get install -qqy ./new.deb </dev/null >/dev/null
    same "$(dpkg-query --show --showformat '${Status}' raftq)" "install ok installed"
    sha256sum /etc/raftq/* | diff configs -
    same "$(stat -c '%U:%G %a' /etc/raftq/raftq.toml)" "root:raftq 640"
    # The old processes must survive the new units.
    systemctl reload "${SERVICES[@]}"
    sleep 35
    same "$(pids)" "$before"
    release worker "$held"
    systemctl restart "${SERVICES[@]}"
    cmp "/proc/$(unit raftq-commands MainPID)/exe" /usr/bin/raftq
    same "$(output --tag separate -- id -un)" raftq-commands
    same "$(output --queue echo --payload hello)" hello
    same "$(raftq workers --json | jq -sc 'map(.slots) | unique')" "[3]"
    same "$(job "$held" .status)" completed
}

group_signals() {
    install_new
    start_node
    on_node=$(hold node)
    start_worker
    on_worker=$(hold worker --tag separate)
    start_payload_worker
    before=$(pids)
    systemctl reload "${SERVICES[@]}"
    systemctl kill --kill-whom main --signal HUP "${SERVICES[@]}"
    # Longer than the watchdog's interval.
    sleep 35
    release node "$on_node"
    release worker "$on_worker"
    same "$(output --queue echo --payload hello)" hello
    same "$(pids)" "$before"
}

# systemd cannot start a process in a cgroup that its predecessor has left divided.
group_crash() {
    install_new
    start_node
    on_node=$(hang_once node)
    start_worker
    on_worker=$(hang_once worker --tag separate)
    systemctl kill --kill-whom main --signal KILL raftq raftq-commands
    has_restarted "$on_node"
    has_restarted "$on_worker"
    same "$(unit raftq NRestarts) $(unit raftq-commands NRestarts)" "1 1"
    contains "$(output --tag separate -- cat /proc/self/cgroup)" .service/commands/job-
}

# The grace of 30 s and the cleanup together exceed TimeoutStopSec.
group_cleanup() {
    install_new
    start_node
    start_worker
    id=$(raftq submit --tag separate --lease 10m --kill-after 2m -- sh -c \
        'trap "sleep 45; touch $0.saved; exit 1" TERM; touch $0.up; sleep 900 & wait' /dev/shm/long)
    eventually test -e /dev/shm/long.up
    systemctl stop raftq-commands
    same "$(unit raftq-commands Result), $(job "$id" .status)" "success, pending"
    test -e /dev/shm/long.saved
}

# Only the node is told that its host is never cloned.
group_power() {
    if [ ! -e powered ]; then
        install_new 'never-cloned = true'
        sync
        start_node
        on_node=$(hang_once node)
        start_worker
        on_worker=$(hang_once worker --tag separate)
        echo "$on_node $on_worker" >powered
        # Naming the files leaves it to raftq to sync its own.
        sync powered /etc/raftq/*
        seq 50 | sed 's/.*/{"queue":"kept","payload":"&"}/' | raftq submit --batch - &>/dev/null
        echo "cut the power"
        sleep infinity
    fi
    read -r on_node on_worker <powered
    start_node
    same "$(raftq list --queue kept --json | jq -s length)" 50
    has_restarted "$on_node"
    systemctl start raftq-commands
    same "$(output --tag separate -- id -un)" raftq-commands
    same "$(job "$on_worker" '[.status, .attempt] | join(" ")')" "running 1"
    raftq worker forget "$HOSTNAME" >/dev/null
    has_restarted "$on_worker"
}

group_run_as() {
    useradd --create-home jobs
    install_new 'run-as = "jobs"' 'resource = ["mem=300MiB"]'
    sed -i 's|^command-dir = .*|command-dir = "/home/jobs"|' /etc/raftq/raftq.toml
    drop_in raftq User=root
    start_node
    same "$(output -- sh -ec 'raftq progress 50; ! test -r /var/lib/raftq/data && id -un')" jobs
    contains "$(output -- cat /proc/self/cgroup)" /raftq.service/commands/job-
    over_the_limit_fails_alone
    stop_all
    chown -R raftq:raftq /var/lib/raftq
}

# over_the_limit_fails_alone OPTION...
over_the_limit_fails_alone() {
    rm -f /dev/shm/beside.*
    beside=$(hold beside "$@")
    id=$(raftq submit "$@" --need mem=30MiB -- \
        sh -c 'dd if=/dev/zero bs=60M count=1 iflag=fullblock | sleep 600')
    finish "$id"
    same "$(job "$id" '[.cause, .peak_memory_bytes >= 31457280, .cpu_ms > 0] | join(" ")')" \
        "out_of_memory true true"
    release beside "$beside"
}

group_memory() {
    install_new 'resource = ["mem=auto"]'
    drop_in raftq MemoryMax=512M
    start_node
    contains "$(logged raftq)" "memory limits are enforced by cgroups"
    over_the_limit_fails_alone
    same "$(raftq workers --json | jq .resources.mem)" $((384 << 20))
    id=$(raftq submit --need mem=30MiB -- dd if=/dev/zero of=/dev/shm/file bs=1M count=45)
    finish "$id"
    contains "$(job "$id" .error)" "of files in a tmpfs"
    id=$(raftq submit --need mem=30MiB -- dd if=/dev/zero of=cached bs=1M count=45)
    finish "$id"
    same "$(job "$id" '[.status, .peak_memory_bytes < 15000000] | join(" ")')" "completed true"
    systemctl reload raftq
    same "$(unit raftq NRestarts)" 0
}

# A user's service manager owns every cgroup of its units, whether they are delegated or not.
group_user_unit() {
    install_new
    start_node
    useradd --create-home ada
    uid=$(id -u ada)
    raftq token add ada --role worker --commands 2>/dev/null |
        install -o ada -m 600 /dev/stdin /home/ada/token
    install -d -o ada -m 700 "/run/user/$uid"
    # Without logind, nothing else tells the manager where its directory is.
    ln -sf /dev/null /etc/systemd/system/user-runtime-dir@.service
    sed '/^PAMName=/d; /user-runtime-dir/d' /usr/lib/systemd/system/user@.service \
        >/etc/systemd/system/user@.service
    drop_in user@ "Environment=XDG_RUNTIME_DIR=/run/user/$uid"
    systemctl start "user@$uid"
    as_ada() { runuser -u ada -- env "XDG_RUNTIME_DIR=/run/user/$uid" "$@"; }
    for delegate in no yes; do
        as_ada systemd-run --user --quiet --unit "rq-$delegate" --property "Delegate=$delegate" \
            --property Type=notify --property 'ExecReload=/bin/kill -HUP $MAINPID' \
            --setenv RAFTQ_TOKEN_FILE=/home/ada/token \
            raftq worker --commands --tag "$delegate" --resource mem=300MiB
        as_ada systemctl --user reload "rq-$delegate"
        over_the_limit_fails_alone --tag "$delegate"
        as_ada systemctl --user is-active --quiet "rq-$delegate"
    done
    contains "$(output --tag yes -- cat /proc/self/cgroup)" /rq-yes.service/commands/job-
    same "$(basename "$(output --tag no -- cat /proc/self/cgroup)")" rq-no.service
    systemctl stop "user@$uid"
}

group_tasks() {
    install_new
    drop_in raftq TasksMax=150
    start_node
    leak() {
        raftq submit --lease 5m --job-timeout 5m -- perl -e '
            while (defined(my $child = fork)) { if (!$child) { setpgrp; sleep 300; exit } }
            open my $file, ">", $ARGV[0]; sleep 300' "/dev/shm/$1"
        eventually test -e "/dev/shm/$1" >&2
    }
    commands=/sys/fs/cgroup/system.slice/raftq.service/commands
    first=$(leak first)
    same "$(cat $commands/job-*/pids.current)" "$(cat $commands/job-*/pids.max)"
    same "$(output -- sh -c 'echo forked | cat')" forked
    second=$(leak second)
    same "$(<$commands/pids.current)" "$(<$commands/pids.max)"
    raftq health
    systemctl reload raftq
    raftq cancel "$first" "$second" >/dev/null
    eventually grep -qx 0 $commands/pids.current
    id=$(raftq submit -- sh -c 'while :; do sleep 1 & done')
    finish "$id"
    contains "$(job "$id" .error)" "it was denied a process or thread"
    contains "$(logged raftq -p warning)" "it was denied a process or thread"
}

# The recipe of docs/install.md. The base images are stand-ins, whose cargo copies the program.
group_compose() {
    install_new
    systemctl start docker
    arg() { sed -n "s/^ARG $1=//p" source/scripts/package/Containerfile; }
    # Docker is slow under emulation, and these are more than half of the bytes.
    tar --delete ./var/lib/apt/lists ./usr/share </base.tar |
        docker import - "$(arg BASE)" >/dev/null
    mkdir -p builder
    cp /usr/bin/raftq builder
    printf '#!/bin/sh\ninstall -D /raftq target/dist/raftq\n' | install /dev/stdin builder/cargo
    printf '%s\n' "FROM $(arg BASE)" 'COPY raftq /' 'COPY cargo /usr/bin/' >builder/Dockerfile
    docker build --quiet --tag "$(arg BUILDER)" builder >/dev/null
    export COMPOSE_FILE=source/scripts/package/container/compose.yaml
    docker compose --progress quiet up --detach --wait
    token=$(docker compose exec -T raftq raftq token add dev --role admin)
    same "$(RAFTQ_TOKEN=$token output -- id -u)" 65532
    same "$(curl -so /dev/null -w '%{http_code}' http://127.0.0.1:7101/api/v1/jobs)" 401
    # The image's health check also applies to a worker.
    RAFTQ_TOKEN=$token docker run --detach --name worker --network host --env RAFTQ_TOKEN \
        raftq-raftq worker --commands >/dev/null
    docker compose --progress quiet down
    eventually is_healthy worker
    docker rm --force worker >/dev/null
    systemctl stop docker.socket docker containerd
}

if [ $# = 1 ]; then
    trap 'echo "line $LINENO failed, from ${BASH_LINENO[*]}: $BASH_COMMAND" >&2' ERR
    "group_$1"
    exit
fi

# A group stays in the file until it has ended, so that it continues after a power cut.
while read -r group <groups; do
    echo "== $group (after $SECONDS s)"
    sync
    if "$0" "$group"; then
        echo "passed: $group"
    else
        journalctl --no-pager -o cat -n 30
        echo "failed: $group"
    fi
    sed -i 1d groups
done
