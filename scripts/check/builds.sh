#!/usr/bin/env bash
# Shows that no compiler decides anything in the replicated state: the same simulations, whose hashes have the digests of
# every queue in them, by three builds of this source: without optimisation, with it, and with a field more in `Job`.
#
#   builds.sh [SEEDS [MINUTES]]      of the simulator; 3 seeds of 2 simulated minutes unless told otherwise
#
# Exit code 1 if two of them differ. Needs nothing but cargo; works in target/builds.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
seeds=${1:-3} minutes=${2:-2}
target=${CARGO_TARGET_DIR:-target}
case $target in /*) ;; *) target=$PWD/$target ;; esac
export CARGO_TARGET_DIR=$target
here=$target/builds
mkdir -p "$here"

build() { # NAME PROFILE DIRECTORY
    (cd "$3" && cargo build --locked --quiet --bin raftq --profile "$2") >&2
    cp "$target/${2/#dev/debug}/raftq" "$here/$1"
}

# A copy of the source whose jobs have a field that nobody reads: wherever the size of the type counted, it would show.
rm -rf "$here/source"
mkdir "$here/source"
cp -r Cargo.toml Cargo.lock build.rs src tests "$here/source"
resident=$here/source/src/queue/job.rs
sed -i 's/^pub struct Job {$/&\n    \/\/\/ Nothing.\n    pub spare: [u64; 9],/' "$resident"
sed -i 's/^\( *\)let job = Job {$/&\n\1    spare: [7; 9],/' "$here"/source/src/queue/{apply/jobs,snapshot/restore}.rs
[ "$(cat "$resident" "$here"/source/src/queue/{apply/jobs,snapshot/restore}.rs | grep -c 'spare: \[')" = 3 ] ||
    { echo "builds.sh: Job is made in other places than it was; change this script" >&2; exit 2; }

build field dev "$here/source"
build optimised release .
build plain dev .

failed=0
for name in plain optimised field; do
    "$here/$name" sim --seed 1 --seeds "$seeds" --minutes "$minutes" --no-shrink >"$here/$name.out" 2>"$here/$name.err" ||
        { echo "builds.sh: the simulation of '$name' failed: $(head -n 1 "$here/$name.err")" >&2; failed=1; }
    cmp -s "$here/plain.out" "$here/$name.out" || { echo "builds.sh: '$name' has another history than 'plain'" >&2; failed=1; }
done
rm -rf "$here/source"
hashes=$(cut -d= -f3 "$here/plain.out" | paste -sd' ')
echo "3 builds, $seeds seeds: $([ $failed = 0 ] && echo one history || echo DIFFERENT HISTORIES), $hashes"
exit $failed
