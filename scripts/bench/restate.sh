#!/usr/bin/env bash
# Measures raftq beside Restate with Node.js handlers, on one node and on three, and prints one
# Markdown table. Progress goes to stderr.
#
#   restate.sh RAFTQ_BINARY
#
# The Node.js package comes from this checkout, or from the one that RAFTQ_CHECKOUT names. The
# checkout is only read. Needs Linux, ip, unshare, and either Node.js 22 or later with npm, or
# micromamba, which then fetches them. Packages are cached in $TMPDIR/restate-beside-cache. The data
# is under TMPDIR too, so that must be a real disk.
#
#   SECS=2            length of each measurement, in seconds
#   LEVELS=16,64,256  numbers of jobs in flight to try; each system is rated by its best
#   NODES='1 3'       cluster sizes
#   PARTITIONS='24 3' one Restate column for each: its default, and a count for a small host
#   KILLS=1           leaders to kill in each cluster of three; each further one adds about 35 s
#   RATE=100          submits per second while a leader is killed
#   BASE_PORT=16100   ports up to BASE_PORT+40 are used
#
# Restate asks GitHub for its latest release at every start, even with telemetry off, and has no
# setting against that. So each cluster runs in a network namespace that has only loopback. It also
# has its own process namespace, so no process outlives it.
#
# Exit codes: 0 measured, 1 a measurement failed, 2 usage, 77 it cannot run here.
set -euo pipefail

SERVER_VERSION=1.8.1
SDK_VERSION=1.17.2

say() { printf 'restate.sh: %s\n' "$*" >&2; }
cannot() { say "CANNOT RUN: $*"; exit 77; }

if [ $# -ne 1 ] || [ ! -f "$1" ] || [ ! -x "$1" ]; then
    say "usage: $0 RAFTQ_BINARY"
    exit 2
fi
raftq=$(realpath "$1")
PATH=$PATH:/usr/sbin:/sbin
for tool in ip unshare flock; do
    command -v "$tool" >/dev/null || cannot "$tool is missing"
done
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
driver=$here/restate_driver.cjs
package=${RAFTQ_CHECKOUT:-$here/../..}/clients/node
[ -f "$package/package-lock.json" ] || cannot "RAFTQ_CHECKOUT is not a raftq checkout"
package=$(realpath "$package")

isolate=(unshare --net --pid --fork --kill-child --mount-proc)
[ "$(id -u)" -eq 0 ] || isolate+=(--map-root-user)
"${isolate[@]}" ip link set lo up || cannot "this user cannot create a network namespace"

tmp=$(realpath "${TMPDIR:-/tmp}")
case $(stat -f -c %T "$tmp") in
    tmpfs | ramfs) cannot "TMPDIR is in memory, where a sync costs nothing; set it to a disk" ;;
esac

# --- Installing ----------------------------------------------------------------------------------

cache=$tmp/restate-beside-cache
[ -d "$cache" ] || mkdir -m 700 "$cache"
[ -O "$cache" ] || cannot "$cache belongs to another user"
exec 9>"$cache/lock"
flock -n 9 || cannot "another run is using $cache"

# Restate's SDK needs Node.js 22. Both systems use the same one.
if ! node -e 'process.exit(parseInt(process.versions.node) >= 22 ? 0 : 1)' 2>/dev/null; then
    if [ ! -e "$cache/node/installed" ]; then
        command -v micromamba >/dev/null || cannot "needs Node.js 22 or later, or micromamba"
        say "installing Node.js 22"
        rm -rf "$cache/node"
        MAMBA_ROOT_PREFIX=$cache/mamba MAMBA_REGISTER_ENVS=false micromamba create --yes --quiet \
            --prefix "$cache/node" --override-channels --channel conda-forge nodejs=22 >&2 ||
            cannot "micromamba could not install Node.js"
        rm -rf "$cache/mamba"
        touch "$cache/node/installed"
    fi
    PATH=$cache/node/bin:$PATH
fi

# Without scripts, because a dependency of Restate's package reports each installation.
npm_quietly() {
    DO_NOT_TRACK=1 SCARF_ANALYTICS=false npm "$@" --ignore-scripts --prefer-offline --no-audit \
        --no-fund --no-update-notifier --loglevel error >&2
}

restate_dir=$cache/restate-$SERVER_VERSION-$SDK_VERSION
if [ ! -e "$restate_dir/installed" ]; then
    say "installing Restate $SERVER_VERSION"
    mkdir -p "$restate_dir"
    echo '{"private":true}' >"$restate_dir/package.json"
    (cd "$restate_dir" && npm_quietly install "@restatedev/restate-server@$SERVER_VERSION" \
        "@restatedev/restate-sdk@$SDK_VERSION") || cannot "npm could not install Restate"
    touch "$restate_dir/installed"
fi

sources=(package.json package-lock.json tsconfig.json build.mjs src)
digest=$(cd "$package" && find "${sources[@]}" -type f -exec sha256sum {} + | sort | sha256sum)
raftq_dir=$cache/raftq-node-${digest:0:16}
if [ ! -e "$raftq_dir/installed" ]; then
    say "building raftq's Node.js package"
    mkdir -p "$raftq_dir"
    (cd "$package" && cp -r "${sources[@]}" "$raftq_dir")
    (cd "$raftq_dir" && npm_quietly ci --include=dev && npm_quietly run --silent build) ||
        cannot "raftq's Node.js package could not be built"
    rm -rf "$raftq_dir/node_modules"
    touch "$raftq_dir/installed"
fi

# --- Running -------------------------------------------------------------------------------------

run=$(mktemp -d "$tmp/restate-beside-run.XXXXXX")
column=''
# shellcheck disable=SC2317 # The trap calls it.
clean_up() {
    if [ -n "$column" ]; then
        kill -KILL "$column" 2>/dev/null || true
        wait "$column" 2>/dev/null || true
        sleep 1 # The kernel ends the rest of the namespace.
    fi
    rm -rf "$run"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

# A clean environment keeps the caller's addresses, tokens and proxies away from both systems.
driver_env=(env -i PATH="$PATH" HOME="$run" NODE_ENV=production DO_NOT_TRACK=1 RESTATE_LOGGING=WARN
    RAFTQ="$raftq" RAFTQ_PACKAGE="$raftq_dir"
    RESTATE_PACKAGES="$restate_dir/node_modules/@restatedev"
    SECS="${SECS:-2}" LEVELS="${LEVELS:-16,64,256}" KILLS="${KILLS:-1}" RATE="${RATE:-100}"
    BASE_PORT="${BASE_PORT:-16100}")
read -r load_before _ </proc/loadavg
status=0

# measure SYSTEM NODES [PARTITIONS]
measure() {
    local started=$SECONDS name="$1, $2 node(s)${3:+, $3 partitions}"
    mkdir "$run/column"
    (
        cd "$run/column"
        exec "${driver_env[@]}" "${isolate[@]}" sh -ec 'ip link set lo up; exec node "$@"' - \
            "$driver" measure "$@" 9>&- >&2
    ) &
    column=$!
    if wait "$column"; then
        say "$name: $((SECONDS - started)) s"
    else
        say "$name: FAILED"
        tail -n 8 "$run/column"/*.log 2>/dev/null | cut -c 1-300 >&2 || true
        printf '{"name":"%s","size":"%s","partitions":"%s","failed":true}\n' "$1" "$2" "${3:-}" \
            >>"$run/results"
        status=1
    fi
    column=''
    rm -rf "$run/column"
}

for size in ${NODES:-1 3}; do
    measure raftq "$size"
    for partitions in ${PARTITIONS-24 3}; do
        measure restate "$size" "$partitions"
    done
done
# The report runs `restate-server --version`.
"${driver_env[@]}" "${isolate[@]}" node "$driver" report "$run/results" "$load_before"
exit "$status"
