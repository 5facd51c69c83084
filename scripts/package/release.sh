#!/usr/bin/env bash
# Builds the files of a release, and prints their paths: a tarball, the Debian package, the wheels,
# the npm packages and SHA256SUMS. They contain one binary, which runs on glibc 2.28 and later.
#
#   release.sh --out DIR [--target aarch64-unknown-linux-gnu] [--program FILE]
#
# DIR must be empty or missing. The binary is built as target/TRIPLE/dist/raftq, unless --program
# names one. Needs x86-64 Linux with cargo, micromamba, dpkg, python3-venv and npm, and for ARM also
# gcc and qemu-user. It installs the rest of its toolchain in target/package.
set -euo pipefail
umask 022
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
repo=${here%/scripts/package}
target=$(realpath -m "${CARGO_TARGET_DIR:-$repo/target}")
# shellcheck source=scripts/package/toolchain.sh
source "$here/toolchain.sh"

usage() { sed -n '2,9s/^# \?//p' "$here/release.sh"; }
die() {
    echo "release.sh: $*" >&2
    exit 2
}

out='' program='' triple=x86_64-unknown-linux-gnu
while [ $# -gt 0 ]; do
    case $1:${2:+value} in
    --out:value) out=$(realpath -m "$2") ;;
    --program:value) program=$(realpath -m "$2") ;;
    --target:value) triple=$2 ;;
    -h:* | --help:*) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
    esac
    shift 2
done
[ -n "$out" ] || { usage >&2 && exit 2; }

# The build is long, so check what the later steps need first.
for tool in cargo dpkg-deb python3 node npm; do
    command -v "$tool" >/dev/null || die "$tool is missing: install it"
done
python3 -c 'import ensurepip' 2>/dev/null || die "venv is missing: apt-get install python3-venv"
"$here/notices.py" --check
use_toolchain "$triple" "$target"
mkdir -p "$out"
[ -w "$out" ] || die "$out is not writable: choose another directory"
[ -z "$(ls -A "$out")" ] || die "$out is not empty: remove it, or choose another directory"

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$repo/Cargo.toml")
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$repo" log -1 --format=%ct 2>/dev/null || date +%s)}

build() (
    cd "$repo"
    # Flags such as target-cpu=native would tie the binary to this host.
    export CARGO_ENCODED_RUSTFLAGS='' CFLAGS=''
    name=${triple//-/_}
    export "CC_$name=${tool_prefix}gcc" "AR_$name=${tool_prefix}ar"
    export "CARGO_TARGET_${name^^}_LINKER=${tool_prefix}gcc"
    "${release_cargo[@]}" --locked --profile dist --bin raftq --target "$triple" --target-dir "$target"
)

# Below its top directory, the tarball has the layout of /usr/local.
tarball() (
    name=raftq-$version-$triple
    raftq() { "${emulator[@]}" "$program" "$@"; }
    completions() { raftq completions "$1" | install -D -m 644 /dev/stdin "share/$2"; }
    mkdir "$work/$name"
    cd "$work/$name"
    install -D -s --strip-program "${tool_prefix}strip" "$program" bin/raftq
    install -D -m 644 -t share/doc/raftq "$repo"/{README.md,CHANGELOG.md,LICENSE-*} \
        "$here/THIRD-PARTY-NOTICES"
    raftq man share/man/man1
    completions bash bash-completion/completions/raftq
    completions zsh zsh/site-functions/_raftq
    completions fish fish/vendor_completions.d/raftq.fish
    # Entries for directories would change the owner and mode of those that exist.
    cd "$work"
    find "$name" -type f | LC_ALL=C sort |
        tar -c --files-from - --owner 0 --group 0 --numeric-owner --mtime "@$SOURCE_DATE_EPOCH" |
        gzip -n >"files/$name.tar.gz"
)

if [ -z "$program" ]; then
    build >&2
    program=$target/$triple/dist/raftq
fi
require_portable "$program"

# The files stay hidden until all are complete, and SHA256SUMS appears last.
work=$(mktemp -d "$out/.incomplete.XXXXXX")
trap 'rm -rf "$work"' EXIT
export SOURCE_DATE_EPOCH
for script in libraries.sh deb.sh; do
    "$here/$script" --program "$program" --target "$triple" --out "$work/files" >/dev/null
done
tarball >&2
cd "$work/files"
# npm gives the packages of all architectures the same name.
mv "raftq-server-$version.tgz" "raftq-server-$version-linux-$node_arch.tgz"
sha256sum -- * >../SHA256SUMS
mv -- * ../SHA256SUMS "$out"
printf '%s\n' "$out"/*
