#!/usr/bin/env bash
# Tests the Debian package and the Compose recipe in an emulated Debian 13 with systemd and
# cgroup v2.
#
#   run.sh --program FILE --old FILE [--cache DIR] [GROUP...]
#   run.sh --list
#
# --old is the program of the newest release. The guest's image is built once, in --cache (default:
# target/package/guest). Needs root, x86-64, debootstrap, e2fsprogs, dpkg-dev and qemu-system-x86.
# The guest has no network.
set -euo pipefail
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
repo=${here%/scripts/package/guest}
BOOT_SECONDS_MAX=5400

usage() { sed -n '2,10s/^# \?//p' "$here/run.sh"; }
die() { echo "run.sh: $*" >&2; exit 2; }
all_groups() { sed -n 's/^group_\([a-z_]*\)() {$/\1/p' "$here/inside.sh"; }

program='' old='' cache=${CARGO_TARGET_DIR:-$repo/target}/package/guest groups=()
while [ $# -gt 0 ]; do
    case $1:${2:+value} in
    --program:value) program=$2 && shift ;;
    --old:value) old=$2 && shift ;;
    --cache:value) cache=$2 && shift ;;
    --list:*) all_groups && exit ;;
    -h:* | --help:*) usage && exit ;;
    *) grep -qxFe "$1" <<<"$(all_groups)" || die "unknown group $1: see --list" && groups+=("$1") ;;
    esac
    shift
done
if [ -z "$program" ] || [ -z "$old" ]; then die "name both --program and --old"; fi
[ "$(id -u)" = 0 ] || die "it builds a root file system: run it as root"
[ ${#groups[@]} -gt 0 ] || mapfile -t groups < <(all_groups)
image=$("$here/image.sh" "$cache")

work=$(mktemp -d -p /var/tmp) guest=''
clean_up() {
    if [ -n "$guest" ]; then kill -KILL "$guest" || true; fi
    rm -rf --one-file-system "$work"
}
trap clean_up EXIT

mkdir -p "$work/trial/source/scripts/package" "$work/old"
read -r version commit _ < <(tail -n 1 "$repo/tests/released/releases.txt")
git -C "$repo" archive "$commit" scripts docs '*.md' 'LICENSE-*' | tar -x -C "$work/old"
package=$("$work/old/scripts/package/deb.sh" --program "$old" --version "$version" --out "$work")
mv "$package" "$work/trial/old.deb"
package=$("$here/../deb.sh" --program "$program" --out "$work")
mv "$package" "$work/trial/new.deb"
cp -r "$here"/../{Containerfile*,container,THIRD-PARTY-NOTICES} "$work/trial/source/scripts/package"
cp "$repo"/LICENSE-* "$work/trial/source"
cp "$here/inside.sh" "$work/trial"
printf '%s\n' "${groups[@]}" >"$work/trial/groups"
tar -C "$work" -cf "$work/trial.tar" trial
cp --sparse=always "$image/disk" "$work/disk"
debugfs -w -R "write $work/trial.tar /trial.tar" "$work/disk" >/dev/null 2>&1

# Runs the guest until it powers off, or asks for a power cut.
boot() {
    local deadline=$((SECONDS + BOOT_SECONDS_MAX))
    local flags='root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet panic=-1 mitigations=off'
    : >"$work/boot.log"
    # With -icount, the guest's clock follows its instructions, so a busy host expires no lease.
    qemu-system-x86_64 -accel tcg -icount shift=0 -smp 1 -m 1024 -no-reboot \
        -display none -vga none -nic none -cpu qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt \
        -drive "file=$work/disk,format=raw,cache=unsafe,if=none,id=disk" \
        -device nvme,drive=disk,serial=1 -kernel "$image/kernel" \
        -append "$flags norandmaps nokaslr cryptomgr.notests systemd.unit=trial.service" \
        -serial "file:$work/console.log" -serial "file:$work/boot.log" &
    guest=$!
    tail -n +1 --follow --pid "$guest" "$work/boot.log" &
    while kill -0 "$guest" 2>/dev/null; do
        if grep -q '^cut the power' "$work/boot.log" || [ $SECONDS -ge $deadline ]; then
            kill -KILL "$guest"
            break
        fi
        sleep 1
    done
    wait 2>/dev/null
    guest=''
    cat "$work/boot.log" >>"$work/log"
}

boot
if grep -q '^cut the power' "$work/boot.log"; then boot; fi
passed=$(grep -c '^passed: ' "$work/log" || true)
echo "$passed of ${#groups[@]} groups passed in $SECONDS s"
[ "$passed" = ${#groups[@]} ] || { tail -n 20 "$work/console.log" >&2; exit 1; }
