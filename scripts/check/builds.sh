#!/usr/bin/env bash
# Checks that the compiler does not affect the replicated state. Three builds run the same
# simulations, whose hashes include every state digest: the debug build, the release build, and a
# debug build with a larger `Job`.
#
#   builds.sh [SEEDS [MINUTES]]      default: 3 seeds of 2 simulated minutes
#
# Exit code 1 means that the hashes differ. The binaries and their output stay in target/builds.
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
    cp "$CARGO_TARGET_DIR/${2/#dev/debug}/raftq" "$here/$1"
}

# A stricter alignment changes the size of `Job`, and needs no change where jobs are constructed.
rm -rf "$here/source"
mkdir "$here/source"
cp -r Cargo.toml Cargo.lock build.rs src tests "$here/source"
job=$here/source/src/queue/job.rs
sed -i 's/^pub struct Job {$/#[repr(align(256))]\n&/' "$job"
if cmp -s src/queue/job.rs "$job"; then
    echo "builds.sh: src/queue/job.rs no longer defines Job: update this script" >&2
    exit 2
fi

# In a shared target directory, Cargo could mistake this build for that of the real source.
CARGO_TARGET_DIR=$here/target build padded dev "$here/source"
build optimised release .
build plain dev .

failed=0
for name in plain optimised padded; do
    "$here/$name" sim --seed 1 --seeds "$seeds" --minutes "$minutes" --no-shrink >"$here/$name.out" 2>"$here/$name.err" ||
        { echo "builds.sh: the simulation of '$name' failed: $(head -n 1 "$here/$name.err")" >&2; failed=1; }
    cmp -s "$here/plain.out" "$here/$name.out" || { echo "builds.sh: '$name' has a different history from 'plain'" >&2; failed=1; }
done
rm -rf "$here/source"
hashes=$(cut -d= -f3 "$here/plain.out" | paste -sd' ')
echo "3 builds, $seeds seeds: $([ $failed = 0 ] && echo one history || echo DIFFERENT HISTORIES), $hashes"
exit $failed
