#!/usr/bin/env bash
# Runs a raftq cluster on this machine: builds the program, starts nodes, kills, restarts, adds and removes them.
# Needs Linux, bash, cargo (to build) and the usual small tools.

# Another shell hands over to bash: sh scripts/cluster.sh 5.
[ -n "${BASH_VERSION:-}" ] || exec bash "$0" "$@"
set +o posix +m
set -eu -o pipefail
unset CDPATH
# A closed descriptor would become the number of the next file opened.
for fd in 0 1 2; do [ -e "/proc/self/fd/$fd" ] || eval "exec $fd<>/dev/null"; done

usage() {
    cat <<'HELP'
usage: scripts/cluster.sh N    start N nodes (1 to 7) on this host, and wait until they are ready
       scripts/cluster.sh COMMAND [ARG]...

commands:
  status            show each node's process, and the cluster's status
  stop              stop all nodes and keep the jobs: SIGTERM, then SIGKILL after STOP_SECONDS
  kill ID           crash a node with SIGKILL
  pause ID          freeze a node with SIGSTOP
  resume ID         continue a paused node
  restart ID        stop a node if it is running, start it, and wait until it is ready
  add               add a node, wait until it is a voter, and print its ID
  remove ID         remove a running or stopped node permanently
  replace ID        restart a node with an empty directory; it fetches the data from the others
  upgrade           rebuild raftq, and restart the nodes one at a time, the leader last
  logs ID [-f]      print the end of a node's log; -f follows it
  leader            print the leader's ID; exit with 4 if there is no leader
  addrs             print the nodes' addresses as HOST:PORT,...
  raftq ARG...      run raftq against this cluster, as in: raftq submit --wait -- echo hello
  clean             delete a stopped cluster, including its jobs

The first start builds raftq, which takes about 20 minutes of CPU time and 4 GB of memory.
Jobs run in the directory where the cluster was first started, with that shell's PATH.
The nodes have --trust-socket-owner, so that your curl, nc and browser need no token. Before you put
a proxy or tunnel in front of them, restart them with RAFTQ_TRUST_SOCKET_OWNER=false.

environment:
  BASE_PORT         port of node 1 (default 7101); the other nodes use the next ports
  CLUSTER_DIR       directory for data and logs (default .cluster in the repository)
  NODE_FLAGS        extra flags for each node, such as NODE_FLAGS='--slots 8 --log-keep 1MiB'.
                    N and upgrade save them; restart, add and replace use them for one start
  TLS=1             create certificates for a new cluster, and encrypt its connections
  CARGO_TARGET_DIR  Cargo's build directory
  RAFTQ             path of a raftq binary to use instead of building one
  STOP_SECONDS      time between SIGTERM and SIGKILL (default 20)
  LOCK_SECONDS      how long to wait while another cluster.sh changes this cluster (default 60)
HELP
}

# The repository, even if the script is called by a symbolic link.
self=${BASH_SOURCE[0]}
while [ -L "$self" ]; do
    link=$(readlink "$self")
    case $link in /*) self=$link ;; *) self=$(dirname "$self")/$link ;; esac
done
ROOT=$(cd "$(dirname "$self")/.." && pwd -P)

# Prints a path as a word of a shell command; with a slash, so that it can be run.
shown() {
    local path=${1#"$PWD"/}
    case $path in */*) ;; *) path=./$path ;; esac
    printf '%q' "$path"
}

# How to call this script again, for advice that can be copied.
ME=$(shown "$0")
[ -z "${CLUSTER_DIR:-}" ] || ME="CLUSTER_DIR=$(shown "$CLUSTER_DIR") $ME"

CLUSTER_DIR=${CLUSTER_DIR:-$ROOT/.cluster}
case $CLUSTER_DIR in /*) ;; *) CLUSTER_DIR=$PWD/$CLUSTER_DIR ;; esac
GIVEN_DIR=$CLUSTER_DIR
# One directory has one name: nodes are told from other processes by it.
resolve_dir() {
    local dir
    if [ -d "$CLUSTER_DIR" ] && dir=$(cd "$CLUSTER_DIR" 2>/dev/null && pwd -P); then CLUSTER_DIR=$dir; fi
}
resolve_dir

NODES_MAX=7          # as many voters as a node takes
SPARING_MIN=3        # the smallest cluster that has a majority without one of its nodes
ELECTION_SECONDS=10  # how long a cluster may take to get over the loss of a node
READY_SECONDS=60     # how long a start may take
STOP_SECONDS=${STOP_SECONDS:-20}  # how long SIGTERM may take: the nodes' grace of 10 s and some more
GONE_SECONDS=10      # how long the system may take to end a killed process
LOCK_SECONDS=${LOCK_SECONDS:-60}  # how long to wait for another call: a stop and some more
MARK=raftq-cluster   # the file that marks a directory as made by this script, and its lock

say() { printf '%s\n' "$*" >&2; }
die() {
    code=$1
    shift
    say "cluster.sh: $*"
    exit "$code"
}

# Pauses a poll for a quarter of the $waited milliseconds so far (10 to 100), and adds that to $waited.
nap() {
    local ms=$((waited / 4))
    ms=$((ms < 10 ? 10 : ms > 100 ? 100 : ms))
    waited=$((waited + ms))
    printf -v ms '0.%03d' "$ms"
    sleep "$ms"
}

# --- the program ---------------------------------------------------------------------------------

TARGET_DIR=${CARGO_TARGET_DIR:-$ROOT/target}
case $TARGET_DIR in /*) ;; *) TARGET_DIR=$PWD/$TARGET_DIR ;; esac
BIN=${RAFTQ:-$TARGET_DIR/release/raftq}
case $BIN in /*) ;; *) BIN=$PWD/$BIN ;; esac

# Builds the program; cargo does nothing when it is up to date.
build() {
    if ! has_bin; then
        [ -z "${RAFTQ:-}" ] || die 2 "RAFTQ=$RAFTQ is not an executable file"
        command -v cargo >/dev/null || die 1 "cargo is not installed: see https://rustup.rs"
    fi
    # What was given, or cannot be built again, is taken as it is.
    if [ -n "${RAFTQ:-}" ] || ! command -v cargo >/dev/null; then return 0; fi
    say "cluster.sh: building the program if its source has changed." \
        "A full build takes about 20 minutes of CPU time and 4 GB of memory"
    CARGO_TARGET_DIR=$TARGET_DIR cargo build --release --locked --bin raftq \
        --manifest-path "$ROOT/Cargo.toml" || die 1 "the build failed"
}

has_bin() { [ -f "$BIN" ] && [ -x "$BIN" ]; }
need_bin() { has_bin || build; }

# Asks this cluster; what the caller's shell says of another one must not lead elsewhere.
ask() {
    local tls=$CLUSTER_DIR/tls
    if [ -d "$tls" ]; then
        RAFTQ_ADDRS=$(addrs) RAFTQ_CA=$tls/ca.crt RAFTQ_CERT=$tls/own/raftq/client.pem "$BIN" "$@"
    else
        RAFTQ_ADDRS=$(addrs) RAFTQ_CA= "$BIN" "$@"
    fi
}

# --- the state -----------------------------------------------------------------------------------
# $CLUSTER_DIR/raftq-cluster   the mark, and the lock
# $CLUSTER_DIR/{size,base_port,flags,addrs}
# $CLUSTER_DIR/program         every program that a node was started with, one a line
# $CLUSTER_DIR/{ids,id_max}    the members, and the highest id ever; until members change both follow from size
# $CLUSTER_DIR/command_{dir,path}  where the cluster was first started, and the PATH there: commands get both
# $CLUSTER_DIR/.git/           an empty repository, which git clean spares
# $CLUSTER_DIR/tls/            certificates, if it has any; own/ has that of whoever asks it
# $CLUSTER_DIR/nodeN/{data/,log,flags,pid}; pid is only a hint, the script asks the system

node_dir() { printf '%s' "$CLUSTER_DIR/node$1"; }
saved() {
    local text=''
    IFS= read -rd '' text 2>/dev/null <"$CLUSTER_DIR/$1" || true
    printf '%s' "$text"
}
size() { saved size; }
addrs() { saved addrs; }
port_of() { printf '%s' $(($(saved base_port) + $1 - 1)); }
is_number() { case $1 in '' | 0* | *[!0-9]* | ??????*) return 1 ;; *) return 0 ;; esac; }

has_changed() { [ -f "$CLUSTER_DIR/ids" ]; }
ids() { if has_changed; then saved ids; else seq -s ' ' 1 "$(size)"; fi; }
id_max() { if has_changed; then saved id_max; else size; fi; }
is_member() { is_number "$1" && [[ " $(ids) " = *" $1 "* ]]; }
has_line() { [[ $'\n'$1$'\n' = *$'\n'"$2"$'\n'* ]]; }

# Prints the ids of the list $2 without $1.
without() {
    local id rest=''
    for id in $2; do [ "$id" = "$1" ] || rest=$rest${rest:+ }$id; done
    printf '%s' "$rest"
}

# Prints every id that has a directory or a process, whatever the state says.
ids_all() {
    {
        printf '%s/data\0' "$CLUSTER_DIR"/node*
        LC_ALL=C grep -ahszF -e "$CLUSTER_DIR/node" /proc/[0-9]*/cmdline || true
    } | LC_ALL=C sed -nzE 's|.*/node([1-9][0-9]{0,4})/data$|\1|p' | tr '\0' '\n' | sort -nu
}

# Writes a file of the state; a reader sees the old text or the new one.
save() {
    { printf '%s\n' "$2" >"$CLUSTER_DIR/$1.$$" && mv -f "$CLUSTER_DIR/$1.$$" "$CLUSTER_DIR/$1"; } ||
        die 1 "$CLUSTER_DIR/$1 cannot be written"
}

# Writes down that the members are those of the list $1.
save_members() {
    local id list='' count=0 highest
    highest=$(id_max)
    for id in $1; do
        list=$list${list:+,}127.0.0.1:$(port_of "$id") count=$((count + 1))
        [ "$id" -le "$highest" ] || highest=$id
    done
    save id_max "$highest"
    save ids "$1"
    save addrs "$list"
    save size "$count"
}

has_cluster() {
    [ -f "$CLUSTER_DIR/$MARK" ] && { [ -e "$CLUSTER_DIR/size" ] || [ -d "$CLUSTER_DIR/node1" ]; }
}

need_cluster() {
    has_cluster || die 1 "there is no cluster in $CLUSTER_DIR; start one: $ME 5"
    is_number "$(size)" && [ "$(size)" -le "$NODES_MAX" ] && is_number "$(saved base_port)" &&
        [ -n "$(addrs)" ] && [[ $(ids) =~ ^[1-9][0-9]*( [1-9][0-9]*)*$ ]] && is_number "$(id_max)" ||
        die 1 "the state in $CLUSTER_DIR is damaged (files size, base_port, addrs, ids, id_max)." \
            "To delete the cluster and its jobs: $ME stop && $ME clean"
}

# Keeps other calls from changing this cluster until this one ends or calls unlock. Returns 1 if the
# cluster was cleaned away meanwhile. Without flock, which every Linux should have, calls may collide.
lock() {
    local mark=$CLUSTER_DIR/$MARK deadline=$((SECONDS + LOCK_SECONDS)) told='' waited=0
    command -v flock >/dev/null || return 0
    [ -f "$mark" ] || return 1
    # Some network file systems lock only what is open for writing.
    if [ -w "$mark" ]; then exec 9>>"$mark"; else exec 9<"$mark"; fi
    until flock -n 9; do
        [ "$SECONDS" -lt "$deadline" ] ||
            die 1 "another cluster.sh is still at work on $CLUSTER_DIR, after $LOCK_SECONDS s." \
                "Try again when it has finished"
        [ -n "$told" ] || say "cluster.sh: another cluster.sh has locked $CLUSTER_DIR; waiting for it"
        told=yes
        nap
    done
    [ "$mark" -ef /proc/self/fd/9 ]
}

unlock() { exec 9>&-; }

lock_cluster() { lock || die 1 "there is no cluster in $CLUSTER_DIR any more; start one: $ME 5"; }

need_node() {
    need_cluster
    is_member "${1:-}" || die 2 "missing or unknown node ID; use one of these numbers: $(ids)"
}

# --- processes -----------------------------------------------------------------------------------

# Whether process $1 is a node with exactly the data directory $2: its words are ... PROGRAM node ...
# --data DIR ..., and the program is this one, one that was started ($3), or another raftq. What setsid
# is about to become is none yet: while one program takes the place of another a process has no words.
is_node() {
    local word last='' verb=''
    while IFS= read -r -d '' word; do
        case $last,$word in ,setsid | ,*/setsid) return 1 ;; esac
        if [ "$word" = node ]; then
            case $last in "$BIN" | raftq | */raftq) verb=node ;; esac
            ! has_line "$3" "$last" || verb=node
        fi
        if [ -n "$verb" ] && [ "$last" = --data ] && [ "$word" = "$2" ]; then return 0; fi
        last=$word
    done 2>/dev/null <"/proc/$1/cmdline"
    return 1
}

# Prints the pid of node $1 if it runs. A pid file may be lost, or its number another program's by now:
# what counts is which process runs this node's data directory.
pid_of() {
    local found pid='' program nodes=' ' data=$CLUSTER_DIR/node$1/data
    program=$(saved program)
    # A pid file that proves right saves the search of all processes.
    read -r pid 2>/dev/null <"$CLUSTER_DIR/node$1/pid" || true
    if [[ $pid =~ ^[1-9][0-9]*$ ]] && is_node "$pid" "$data" "$program"; then
        printf '%s' "$pid"
        return 0
    fi
    found=$(LC_ALL=C grep -lszxF -e "$data" /proc/[0-9]*/cmdline) || true
    for pid in ${found//[!0-9[:space:]]/}; do
        ! is_node "$pid" "$data" "$program" || nodes="$nodes$pid "
    done
    # A child that is about to become a job has the words of its node for a moment.
    for pid in $nodes; do
        case $nodes in *" $(parent_of "$pid") "*) continue ;; esac
        printf '%s' "$pid"
        return 0
    done
    return 1
}

# Prints the parent of process $1, or 0 if it has ended. What follows its name, which may hold anything,
# is its state and its parent.
parent_of() {
    local stat parent
    stat=$(cat "/proc/$1/stat" 2>/dev/null) || stat=') X 0'
    read -r _ parent _ <<<"${stat##*) }"
    printf '%s' "$parent"
}

# Prints running, paused or dead.
state_of() {
    local pid letter=''
    # The name in parentheses may hold anything: the state follows the last one.
    if pid=$(pid_of "$1"); then IFS= read -rd '' letter 2>/dev/null <"/proc/$pid/stat" || true; fi
    case ${letter##*) } in
        [Tt]*) printf paused ;;
        [ZX]* | '') printf dead ;;
        *) printf running ;;
    esac
}

runs() { [ "$(state_of "$1")" != dead ]; }

# The process of each node that was signalled.
signalled=()

# Whether process $1 has not ended completely. One that is ending has no words any more, but may still
# hold its port and its lock.
remains() {
    local stat='' threads=("/proc/$1/task/"*)
    [ -n "$1" ] || return 1
    [ "${#threads[@]}" -le 1 ] || return 0
    IFS= read -rd '' stat 2>/dev/null <"/proc/$1/stat" || true
    case ${stat##*) } in [ZX]* | '') return 1 ;; esac
}

# Sends node $1 a signal; one that has ended meanwhile needs none.
signal() {
    local pid
    pid=$(pid_of "$1") || return 0
    signalled[$1]=$pid
    kill "-$2" "$pid" 2>/dev/null || ! pid_of "$1" >/dev/null ||
        die 1 "node $1 (pid $pid) cannot be signalled: it belongs to another user"
}

# Waits up to $2 seconds until node $1 is gone.
wait_gone() {
    local waited=0
    while remains "${signalled[$1]:-}" || runs "$1"; do
        [ "$waited" -lt $(($2 * 1000)) ] || return 1
        nap
    done
}

# Ends the given nodes: SIGTERM, then SIGKILL.
end_nodes() {
    local id pid pids='' left deadline=$((SECONDS + STOP_SECONDS))
    # All at once: a node that is left without a majority tries for seconds to sign off its worker.
    for id in "$@"; do
        ! pid=$(pid_of "$id") || pids="$pids $pid" signalled[id]=$pid
    done
    # shellcheck disable=SC2086 # a list of numbers
    [ -z "$pids" ] || kill -TERM $pids 2>/dev/null || true
    for id in "$@"; do
        signal "$id" CONT # a paused process hears no SIGTERM; this also finds one that may not be signalled
    done
    for id in "$@"; do
        left=$((deadline - SECONDS))
        wait_gone "$id" $((left > 0 ? left : 0)) && continue
        say "node $id did not stop within $STOP_SECONDS s; sending SIGKILL"
        kill_node "$id"
    done
}

kill_node() {
    signal "$1" KILL
    wait_gone "$1" "$GONE_SECONDS" || die 1 "node $1 (pid $(pid_of "$1")) is still running after SIGKILL"
}

# Refuses if a process holds the data directory of a node all the same: one that was started by
# another name of the directory, or before the directory was moved.
need_unheld() {
    local id file code
    for id in $(ids_all); do
        file=$(node_dir "$id")/data/lock
        [ -f "$file" ] || continue
        code=0
        flock -n "$file" true 2>/dev/null || code=$?
        [ "$code" -eq 1 ] || continue
        die 1 "${file%/lock} is locked by a process that was started with another path or by another user." \
            "Find its pid with lslocks, and stop it first"
    done
}

# --- starting ------------------------------------------------------------------------------------

port_is_taken() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

# Prints a BASE_PORT from which $1 ports are free.
free_base() {
    local base port
    for base in $(seq 7201 100 9901); do
        for port in $(seq "$base" $((base + $1 - 1))); do ! port_is_taken "$port" || continue 2; done
        break
    done
    printf '%s' "$base"
}

# Refuses if the port $2 of node $1 is taken; $3 is the number of nodes. A port that was taken by the
# node itself meanwhile, started by another call, is fine: it listens only after its process can be seen.
need_port() {
    port_is_taken "$2" || return 0
    ! runs "$1" || return 0
    if has_cluster; then
        die 1 "port $2 (node $1) is taken by another program, and a cluster's ports are fixed. Stop that" \
            "program, or delete this cluster and its jobs, and start one on other ports:" \
            "$ME stop && $ME clean && BASE_PORT=$(free_base "$3") $ME $3"
    fi
    die 1 "port $2 (node $1) is taken by another program. Stop it, or choose other ports:" \
        "BASE_PORT=$(free_base "$3") $ME $3"
}

# Says how this cluster gets $1 nodes.
way_to() {
    local id count way=''
    count=$(size)
    for _ in $(seq $((count + 1)) "$1"); do way="$way && $ME add"; done
    for id in $(ids | tr ' ' '\n' | tail -n "+$(($1 + 1))"); do way="$way && $ME remove $id"; done
    printf '%s' "$ME $count$way"
}

# Refuses what cannot work, and writes nothing; sets $dead to the nodes to start.
look() {
    local count=$1 port id running='' paused='' found members
    dead=''
    if has_cluster; then
        need_cluster
        port=$(saved base_port) members=$(ids)
        [ "$count" = "$(size)" ] ||
            die 2 "the cluster in $CLUSTER_DIR has $(size) nodes. To resize it to $count and keep its jobs: $(way_to "$count")" \
                $'\n'"To delete it and start a new one: $ME stop && $ME clean && $ME $count"
        [ -z "${BASE_PORT:-}" ] || [ "$BASE_PORT" = "$port" ] ||
            die 2 "the cluster in $CLUSTER_DIR has BASE_PORT=$port, and addresses are fixed. For a" \
                "second cluster, also set CLUSTER_DIR. To delete this one and its jobs: $ME stop && $ME clean"
    else
        if [ -e "$CLUSTER_DIR" ]; then
            [ -d "$CLUSTER_DIR" ] || die 2 "$CLUSTER_DIR is not a directory: choose another CLUSTER_DIR"
            found=$(ls -A "$CLUSTER_DIR") || die 1 "$CLUSTER_DIR cannot be read"
            [ -z "$found" ] || [ -f "$CLUSTER_DIR/$MARK" ] ||
                die 2 "$CLUSTER_DIR is not empty and was not made by this script: choose another CLUSTER_DIR"
        fi
        port=${BASE_PORT:-7101} members=$(seq 1 "$count")
        is_number "$port" && [ $((port + count - 1)) -le 65535 ] ||
            die 2 "invalid BASE_PORT=$port: every node's port must be from 1 to 65535"
    fi
    for id in $members; do
        case $(state_of "$id") in
            dead) dead="$dead $id" ;;
            paused) paused="$paused $id" ;;
            running) running="$running $id" ;;
        esac
    done
    has_cluster || [ -z "$running$paused" ] ||
        die 1 "the cluster's state is missing, but these nodes are still running:$running$paused. Stop them first: $ME stop"
    [ -z "$paused" ] || die 1 "paused:$paused. Resume these nodes first: $ME resume ID"
    for id in $dead; do need_port "$id" $((port + id - 1)) "$count"; done
}

# Makes the directory of the cluster and locks it; once more if a clean came between.
lock_new() {
    for _ in 1 2 3 4 5; do
        { mkdir -p "$CLUSTER_DIR" && resolve_dir && : >>"$CLUSTER_DIR/$MARK"; } ||
            die 1 "$CLUSTER_DIR cannot be written: choose another CLUSTER_DIR"
        ! lock || return 0
    done
    die 1 "cannot lock $CLUSTER_DIR: another process keeps deleting it"
}

# Writes what holds for the life of a cluster of $1 nodes.
record() {
    local port=${BASE_PORT:-7101} id list=''
    printf 'made by scripts/cluster.sh of raftq; clean deletes this directory\n' >"$CLUSTER_DIR/$MARK"
    for id in $(seq 1 "$1"); do list=$list${list:+,}127.0.0.1:$((port + id - 1)); done
    printf '%s\n' "$port" >"$CLUSTER_DIR/base_port"
    printf '%s\n' "$list" >"$CLUSTER_DIR/addrs"
    printf '%s\n' "$PWD" >"$CLUSTER_DIR/command_dir"
    printf '%s\n' "$PATH" >"$CLUSTER_DIR/command_path"
    # The size comes last, and at once: without it there is no cluster.
    save size "$1"
}

# `git clean -xdf` spares a directory that is a repository. These files make one, without git.
protect_from_git_clean() {
    [ -f "$CLUSTER_DIR/.git/HEAD" ] && return
    mkdir -p "$CLUSTER_DIR"/.git/{objects,refs} || die 1 "$CLUSTER_DIR/.git cannot be written"
    save .git/HEAD 'ref: refs/heads/main'
}

# Starts the process of node $1, with the other words in the place of --peers; readiness is waited for elsewhere.
launch() {
    local id=$1 dir i fd peers='' flags command_dir command_path
    dir=$(node_dir "$id")
    flags=${NODE_FLAGS-$(saved flags)}
    { mkdir -p "$dir" && : >>"$dir/log" && : >"$dir/pid" && printf '%s\n' "$flags" >"$dir/flags"; } ||
        die 1 "$dir cannot be written; node $id was not started"
    protect_from_git_clean
    has_line "$(saved program)" "$BIN" || printf '%s\n' "$BIN" >>"$CLUSTER_DIR/program"
    for i in $(ids) $(is_member "$id" || echo "$id"); do peers=$peers${peers:+,}$i=127.0.0.1:$(port_of "$i"); done
    shift
    # Once members have changed, an empty directory must found nothing.
    if [ $# -eq 0 ] && has_changed; then set -- --join "$(addrs)"; fi
    [ $# -gt 0 ] || set -- --peers "$peers"
    set -- node --id "$id" --listen "127.0.0.1:$(port_of "$id")" "$@" --data "$dir/data"
    if { [ -n "${TLS:-}" ] || [ -d "$CLUSTER_DIR/tls" ]; } && [ ! -d "$CLUSTER_DIR/tls/node-$id" ]; then
        XDG_CONFIG_HOME=$CLUSTER_DIR/tls/own "$BIN" cert init --all --peers "$peers" "$CLUSTER_DIR/tls" 2>/dev/null ||
            die 1 "cannot create certificates in $CLUSTER_DIR/tls"
    fi
    [ ! -d "$CLUSTER_DIR/tls" ] || set -- "$@" --tls "$CLUSTER_DIR/tls/node-$id"
    set -f
    # shellcheck disable=SC2086 # NODE_FLAGS is a list of words
    set -- "$@" $flags
    set +f
    command_dir=$(saved command_dir) command_path=$(saved command_path)
    # Another user has a home of their own, and may not be allowed in here.
    case $flags in *--run-as*) command_dir='' command_path='' ;; esac
    if [ -n "$command_dir" ] && [ ! -d "$command_dir" ]; then
        say "cluster.sh: $command_dir no longer exists; write another working directory for jobs to $CLUSTER_DIR/command_dir"
        command_dir=''
    fi
    # A session of its own, so that neither ctrl-c at the script nor the end of its terminal reaches it.
    (
        unset RAFTQ_ADDRS
        # As variables, not flags: NODE_FLAGS win over them, and an older program ignores them.
        export RAFTQ_TRUST_SOCKET_OWNER=${RAFTQ_TRUST_SOCKET_OWNER:-true}
        [ -z "$command_dir" ] || export RAFTQ_COMMAND_DIR=$command_dir
        [ -z "$command_path" ] || export RAFTQ_COMMAND_PATH=$command_path
        # Neither the lock nor what the caller has open is for the node and its jobs.
        for fd in /proc/self/fd/*; do
            [ "${fd##*/}" -le 2 ] || eval "exec ${fd##*/}>&-"
        done
        trap '' HUP
        exec setsid "$BIN" "$@"
    ) >>"$dir/log" 2>&1 </dev/null &
    printf '%s\n' "$!" >"$dir/pid"
    disown "$!" 2>/dev/null || true
}

# Between fork and exec the process is still this script, then setsid: wait until it is the node, or gone.
wait_launched() {
    local waited=0
    until pid_of "$1" >/dev/null; do
        kill -0 "$(cat "$(node_dir "$1")/pid")" 2>/dev/null && [ "$waited" -lt 2500 ] || return 0
        nap
    done
}

# Whether a node that was launched runs. Where the program is a script, one program takes the place of
# another once more, and the process has no words for a moment: nobody would know it.
is_there() {
    local execs=3
    while ! runs "$1"; do
        kill -0 "$(cat "$(node_dir "$1")/pid")" 2>/dev/null && [ "$execs" -gt 0 ] || return 1
        execs=$((execs - 1))
        wait_launched "$1"
    done
}

# Waits until the given command succeeds, while the nodes named in $ids run.
wait_ready() {
    local ids=$1 what=$2 begun=$SECONDS tell=2 waited=0
    shift 2
    while :; do
        need_alive "$ids"
        if "$@" >/dev/null 2>&1; then break; fi
        if [ $((SECONDS - begun)) -ge "$READY_SECONDS" ]; then
            say "cluster.sh: $what after $READY_SECONDS s:"
            "$@" >&2 || true
            exit 1
        fi
        if [ $((SECONDS - begun)) -ge "$tell" ]; then
            tell=$((SECONDS - begun + 3))
            who_catches_up
        fi
        nap
    done
    need_alive "$ids"
}

# Says which nodes catch up with the others, and how far they are.
who_catches_up() {
    local line
    { ask --timeout 2s cluster status 2>/dev/null || true; } | while IFS= read -r line; do
        case $line in "node "*" is catching up: "*) say "$line" ;; esac
    done
}

need_alive() {
    local id
    for id in $1; do
        ! is_there "$id" || continue
        say "cluster.sh: node $id has exited. The last lines of $(node_dir "$id")/log:"
        tail -n 12 "$(node_dir "$id")/log" 2>/dev/null | sed 's/^/    /' >&2 || true
        case $(tail -n 1 "$(node_dir "$id")/log" 2>/dev/null) in
            *'was removed'*) say "cluster.sh: if it was removed without this script, update the script's list of nodes: $ME remove $id" ;;
            *'an older raftq'*) say "cluster.sh: upgrade the other nodes first: $ME upgrade" ;;
        esac
        die 1 "the other nodes were not stopped; to stop them: $ME stop"
    done
}

# The wait is short, so that the caller soon notices a node that has ended.
are_ready() {
    ask "$@" --timeout 500ms cluster ready --wait >/dev/null 2>&1 || ask "$@" --timeout 2s cluster ready
}

cluster_is_ready() {
    are_ready && ask --timeout 2s cluster status --alive "$(size)"
}

node_is_ready() { are_ready --addrs "127.0.0.1:$(port_of "$1")"; }

node_votes() { ask --timeout 2s cluster status | grep -E "^ *$1 +[^ ]+ +(follower|leader) "; }

# Says what to do about nodes of the list $1 that have no data while others have.
tell_lost() {
    local id
    set -- "$1" "$CLUSTER_DIR"/node*/data/identity
    [ -f "$2" ] || return 0
    for id in $1; do
        [ -f "$(node_dir "$id")/data/identity" ] || say "cluster.sh: node $id has no data. If its data was lost: $ME replace $id"
    done
}

# Keeps NODE_FLAGS for later starts, and names the nodes that run with others.
keep_flags() {
    local id others=''
    [ -n "${NODE_FLAGS+set}" ] || return 0
    for id in $(ids); do
        [ -f "$(node_dir "$id")/flags" ] || save "node$id/flags" "$(saved flags)"
        [ "$(saved "node$id/flags")" = "$NODE_FLAGS" ] || others="$others $id"
    done
    save flags "$NODE_FLAGS"
    [ -z "$others" ] || say "cluster.sh: NODE_FLAGS apply at a node's next start. These nodes still run without them:$others." \
        "To restart them one by one: $ME upgrade"
}

tell_flags_once() {
    [ "${NODE_FLAGS-$(saved flags)}" = "$(saved flags)" ] ||
        say "cluster.sh: NODE_FLAGS apply only to this start of node $1. To save them for all nodes:" \
            "NODE_FLAGS=${NODE_FLAGS@Q} $ME upgrade"
}

# Waits up to $2 seconds until the cluster can do without node $1.
need_spared() {
    ask --timeout "$2s" cluster may-stop "$1" --wait >/dev/null ||
        die $? "node $1 was not changed, because the cluster cannot safely lose it now. See: $ME status"
}

# Ends node $1 if it runs, launches it, gives up the lock, and waits until the node is ready.
relaunch() {
    ! runs "$1" || end_nodes "$1"
    need_port "$1" "$(port_of "$1")" "$(size)"
    launch "$@"
    wait_launched "$1"
    unlock
    wait_ready "$1" "node $1 is not ready" node_is_ready "$1"
}

# --- verbs ---------------------------------------------------------------------------------------

start() {
    local count=$1 id first dead=''
    is_number "$count" && [ "$count" -le "$NODES_MAX" ] || die 2 "invalid number of nodes $count: expected 1 to $NODES_MAX"
    # Looked at twice: before the build, which can take minutes, and when nobody else can change it.
    look "$count"
    if [ -n "$dead" ]; then build; else need_bin; fi
    lock_new
    look "$count"
    has_cluster || record "$count"
    tell_lost "$dead"
    for id in $dead; do launch "$id"; done
    for id in $dead; do wait_launched "$id"; done
    unlock # so that what is waited for can be stopped
    wait_ready "$(ids)" "the cluster is not ready" cluster_is_ready
    # Flags that work replace those of the start before; without any, those hold.
    keep_flags
    if [ -n "$dead" ]; then
        say "started:$dead"
    else
        say "all $count nodes were running already; to rebuild raftq and restart them: $ME upgrade"
    fi
    read -r first _ <<<"$(ids)"
    say "node $(ask cluster leader 2>/dev/null || printf '?') leads; state and logs in $CLUSTER_DIR"
    say "  export RAFTQ_ADDRS=$(addrs)"
    say "  http://127.0.0.1:$(port_of "$first")/ in a browser shows its jobs"
    say "  $(shown "$BIN") submit --wait -- echo hello"
    say "  $(shown "$BIN") cluster status"
    say "  printf 'status\\nnodes\\njobs\\n' | nc 127.0.0.1 $(port_of "$first")"
}

status() {
    local id pid
    need_cluster
    need_bin
    printf '%-5s %-16s %-8s %s\n' NODE ADDRESS STATE PID
    for id in $(ids); do
        pid=$(pid_of "$id") || pid=-
        printf '%-5s %-16s %-8s %s\n' "$id" "127.0.0.1:$(port_of "$id")" "$(state_of "$id")" "$pid"
    done
    for id in $(ids); do
        [ "$(state_of "$id")" = running ] || continue
        ask cluster status
        return
    done
    die 4 "no node is running; start them: $ME $(size)"
}

stop() {
    local id running=''
    # Nodes may outlive their directory, or what is written in it.
    if [ -f "$CLUSTER_DIR/$MARK" ]; then lock_cluster; fi
    for id in $(ids_all); do
        ! runs "$id" || running="$running $id"
    done
    # shellcheck disable=SC2086 # a list of numbers
    end_nodes $running
    need_unheld
    for id in $(ids_all); do rm -f "$(node_dir "$id")/pid"; done
    if [ -n "$running" ]; then say "stopped:$running"; else say "no node is running in $CLUSTER_DIR"; fi
}

# Locks the cluster for a verb about node $1, which has to run.
lock_node() {
    need_node "$@"
    lock_cluster
    runs "$1" || die 1 "node $1 does not run; start it: $ME restart $1"
}

restart() {
    need_node "$@"
    need_bin
    lock_cluster
    tell_lost "$1"
    relaunch "$1"
    tell_flags_once "$1"
    say "node $1 is ready"
}

add() {
    local id
    need_cluster
    need_bin
    lock_cluster
    [ "$(size)" -lt "$NODES_MAX" ] || die 2 "a cluster has at most $NODES_MAX nodes; remove one first: $ME remove ID"
    ask cluster leader >/dev/null || die 4 "cannot add a node without a leader; start the stopped nodes: $ME $(size)"
    # An id whose port is taken is left out. A node that runs there is of an add that was cut short, and that goes on.
    id=$(($(id_max) + 1))
    while port_is_taken "$(port_of "$id")" && ! runs "$id"; do id=$((id + 1)); done
    runs "$id" || launch "$id" --join "$(addrs)"
    wait_launched "$id"
    wait_ready "$id" "node $id has not joined" ask --addrs "127.0.0.1:$(port_of "$id")" --timeout 2s cluster leader
    save_members "$(ids) $id"
    unlock
    say "node $id has joined; it votes once it has kept up with the others for 10 s"
    wait_ready "$id" "node $id is not a voter" node_votes "$id"
    tell_flags_once "$id"
    say "node $id votes; the nodes are: $(ids)"
    printf '%s\n' "$id"
}

remove() {
    need_cluster
    # Of a former member the cluster says that it is gone already.
    { is_number "${1:-}" && [ -d "$(node_dir "$1")" ]; } || need_node "$@"
    need_bin
    lock_cluster
    ask cluster remove "$1"
    [ "$1" -le "$(id_max)" ] || save_members "$(ids) $1" # of an add that was cut short: its id is used up too
    save_members "$(without "$1" "$(ids)")"
    signal "$1" CONT
    wait_gone "$1" "$STOP_SECONDS" || end_nodes "$1"
    say "the nodes are: $(ids). The files of node $1 remain in $(node_dir "$1")"
}

replace() {
    local data aside
    need_node "$@"
    need_bin
    lock_cluster
    [ "$(size)" -ge "$SPARING_MIN" ] ||
        die 1 "cannot replace node $1: a cluster of $(size) has no majority without it." \
            "If its data is lost, see: $ME raftq recover --help"
    need_spared "$1" "$ELECTION_SECONDS"
    ! runs "$1" || end_nodes "$1"
    need_port "$1" "$(port_of "$1")" "$(size)"
    data=$(node_dir "$1")/data
    if [ -e "$data" ]; then
        aside=$(mktemp -d "$data.old.XXXX") && mv -T "$data" "$aside" || die 1 "cannot rename $data"
        say "moved the old directory to $aside. Delete it once node $1 is replaced; if the replacement is rejected, move it back"
    fi
    relaunch "$1" --join "$(addrs)" --replace
    tell_flags_once "$1"
    say "node $1 is replaced, and votes again"
}

upgrade() {
    local id left leader dead=''
    need_cluster
    look "$(size)"
    build
    "$BIN" --version >/dev/null || die 1 "cannot run $BIN; no node was stopped"
    lock_cluster
    look "$(size)"
    tell_lost "$dead"
    # Those that are down come first: the others may not stop without them.
    left=$(ids)
    for id in $dead; do
        launch "$id"
        wait_launched "$id"
        left=$(without "$id" "$left")
    done
    unlock
    wait_ready "$(ids)" "the cluster is not ready" cluster_is_ready
    [ -z "$dead" ] || say "started:$dead"
    [ "$(size)" -ge "$SPARING_MIN" ] || say "a cluster of $(size) is unavailable while a node restarts, but loses no jobs"
    while [ -n "$left" ]; do
        lock_cluster
        leader=$(ask cluster leader) || die 4 "not restarted yet: $left. Once there is a leader: $ME upgrade"
        read -r id _ <<<"$(without "$leader" "$left") $leader"
        [ "$(size)" -lt "$SPARING_MIN" ] || need_spared "$id" "$READY_SECONDS"
        say "restarting node $id"
        relaunch "$id"
        left=$(without "$id" "$left")
    done
    keep_flags
    say "all $(size) nodes run $(shown "$BIN")"
}

logs() {
    need_node "$@"
    local log
    log=$(node_dir "$1")/log
    [ -f "$log" ] || die 1 "node $1 has written no log yet"
    case ${2:-} in
        '') tail -n 200 "$log" ;;
        -f) exec tail -n 200 -f "$log" ;;
        *) die 2 "usage: $ME logs ID [-f]" ;;
    esac
}

clean() {
    local id
    [ ! -f "$CLUSTER_DIR/$MARK" ] || lock_cluster
    for id in $(ids_all); do
        ! runs "$id" || die 1 "node $id runs, so nothing was deleted; stop the cluster first: $ME stop"
    done
    if [ ! -e "$CLUSTER_DIR" ]; then
        say "nothing to clean in $CLUSTER_DIR"
        return 0
    fi
    [ -f "$CLUSTER_DIR/$MARK" ] || die 2 "$CLUSTER_DIR was not made by this script, so it was not deleted"
    need_unheld
    # The mark goes last, so that a deletion cut short can be done again.
    { rm -rf "$CLUSTER_DIR"/node* && rm -rf "$CLUSTER_DIR"; } || die 1 "$CLUSTER_DIR could not be deleted"
    # The target of a symbolic link is the user's own.
    [ ! -L "$GIVEN_DIR" ] || mkdir "$CLUSTER_DIR"
    say "deleted $CLUSTER_DIR"
}

# Refuses words that a verb would not heed: stop 3 must not stop all.
at_most() { [ $(($# - 2)) -le "$1" ] || die 2 "too many arguments for $2; see: $ME help"; }

is_number "$STOP_SECONDS" || die 2 "invalid STOP_SECONDS=$STOP_SECONDS: expected a whole number from 1 to 99999"
is_number "$LOCK_SECONDS" || die 2 "invalid LOCK_SECONDS=$LOCK_SECONDS: expected a whole number from 1 to 99999"
verb=${1-help}
case $verb in
    status | stop | leader | addrs | clean | add | upgrade | [0-9]*) at_most 0 "$@" ;;
    start | kill | pause | resume | restart | remove | replace) at_most 1 "$@" ;;
    logs) at_most 2 "$@" ;;
esac
[ $# -eq 0 ] || shift
case $verb in
    start) start "${1:-3}" ;;
    [0-9]*) start "$verb" ;;
    status) status ;;
    stop) stop ;;
    kill) lock_node "$@"; kill_node "$1"; say "killed node $1" ;;
    pause) lock_node "$@"; signal "$1" STOP; say "paused node $1; to continue it: $ME resume $1" ;;
    resume) lock_node "$@"; signal "$1" CONT; say "resumed node $1" ;;
    restart) restart "$@" ;;
    add) add ;;
    remove) remove "$@" ;;
    replace) replace "$@" ;;
    upgrade) upgrade ;;
    logs) logs "$@" ;;
    leader)
        has_cluster || die 4 "there is no cluster in $CLUSTER_DIR; start one: $ME 5"
        need_cluster; need_bin; ask cluster leader
        ;;
    addrs) need_cluster; addrs ;;
    raftq) need_cluster; need_bin; ask "$@" ;;
    clean) clean ;;
    help | -h | --help) usage ;;
    *) usage >&2; die 2 "unknown command: $verb" ;;
esac
