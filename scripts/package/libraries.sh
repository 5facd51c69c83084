#!/usr/bin/env bash
# Builds the packages for Python and Node.js, and prints their paths. Each language gets the task
# library, raftq, and the server for this platform, raftq-server.
#
#   libraries.sh [--program FILE [--target TRIPLE]] [--out DIR]
#
# Without --program it builds the server, with the profile dist. The packages go to
# target/package/libraries. Needs cargo, binutils, python3-venv and npm, and fetches maturin.
# With --target, FILE is a binary from release.sh, and the packages are for its platform.
set -euo pipefail
umask 022
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
repo=${here%/scripts/package}
target=$(realpath -m "${CARGO_TARGET_DIR:-$repo/target}")

usage() { sed -n '2,9s/^# \?//p' "$here/libraries.sh"; }
die() {
    echo "libraries.sh: $*" >&2
    exit 2
}

program='' out=$target/package/libraries
triple='' tool_prefix='' node_arch='' emulator=() platform=()
while [ $# -gt 0 ]; do
    case $1:${2:+value} in
    --program:value) program=$(realpath -m "$2") ;;
    --target:value) triple=$2 ;;
    --out:value) out=$(realpath -m "$2") ;;
    -h:* | --help:*) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
    esac
    shift 2
done
if [ -n "$triple" ]; then
    [ -n "$program" ] || die "--target needs --program: release.sh builds one"
    # shellcheck source=scripts/package/toolchain.sh
    source "$here/toolchain.sh"
    use_toolchain "$triple" "$target"
    require_portable "$program"
    platform=(--target "$triple" --compatibility "manylinux_${GLIBC/./_}")
fi
for tool in cargo "${tool_prefix}strip" python3 npm; do
    command -v "$tool" >/dev/null || die "$tool is missing: install it"
done
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$repo/Cargo.toml")
if [ -n "$program" ]; then
    raftq() { "${emulator[@]}" "$program" "$@"; }
    if [[ $(raftq --version) != "raftq $version "* ]] || ! raftq dev --help &>/dev/null; then
        die "$program is not a raftq $version with the subcommand dev: omit --program"
    fi
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{out,wheel,npm/bin,library/clients/node}
tools=$target/package/maturin
[ -x "$tools/bin/pip" ] || python3 -m venv "$tools"
pip() { "$tools/bin/pip" --quiet --disable-pip-version-check "$@"; }

server_wheel() (
    cd "$work/wheel"
    cp "$here/server/pyproject.toml" "$here/THIRD-PARTY-NOTICES" "$repo"/LICENSE-* .
    ln -s "$repo" source
    pip install "$(grep -o 'maturin==[0-9.]*' pyproject.toml)"
    export CARGO_TARGET_DIR=$target
    if [ -n "$program" ]; then
        "${tool_prefix}strip" -o raftq "$program"
        export CARGO=$here/server/prebuilt-cargo RAFTQ_PROGRAM=$PWD/raftq
        export CARGO_TARGET_DIR=$PWD/target
    fi
    "$tools/bin/maturin" build "${platform[@]}" --out "$work/out"
)

# The binary comes from the wheel, so that both packages have the same server.
server_tarball() (
    cd "$work/npm"
    python3 -m zipfile --extract "$work"/out/raftq_server-*.whl "$work/unpacked"
    install "$work"/unpacked/*.data/scripts/raftq bin/raftq
    cp "$here/server/package.json" "$here/THIRD-PARTY-NOTICES" "$repo"/LICENSE-* .
    libc=glibc
    if grep -q musllinux "$work"/unpacked/*.dist-info/WHEEL; then libc=musl; fi
    npm pkg set "version=$version" "cpu[0]=${node_arch:-$(node -p process.arch)}" "libc[0]=$libc"
    npm pack --silent --pack-destination "$work/out"
)

# npm builds in a copy, so that it leaves the checkout unchanged.
library_tarball() (
    cd "$work/library"
    cp "$repo"/LICENSE-* .
    tar -C "$repo" -c --exclude={node_modules,dist,build,'*.tgz'} clients/node | tar -x
    cd clients/node
    npm ci --include=dev --ignore-scripts --prefer-offline --no-audit --no-fund --loglevel error
    npm pack --loglevel warn --pack-destination "$work/out"
)

{
    server_wheel
    server_tarball
    pip wheel --no-deps --wheel-dir "$work/out" "$repo"
    library_tarball
} >&2

# Users install DIR/*.whl, which must not match the packages of an earlier build.
mkdir -p "$out"
rm -f "$out"/raftq{,_server}-[0-9]*.whl "$out"/raftq{,-server}-[0-9]*.tgz
for package in "$work"/out/*; do
    mv "$package" "$out"
    echo "$out/${package##*/}"
done
