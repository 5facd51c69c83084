#!/usr/bin/env bash
# Builds the Debian package, and prints its path.
#
#   deb.sh [--program FILE [--target TRIPLE]] [--version VERSION] [--out DIR]
#
# Without --program it builds one, with the profile dist. The version is the program's, with the time of the last commit;
# the package goes to target/package. Needs dpkg-dev and binutils, and no root. DEBFULLNAME and DEBEMAIL name its maintainer.
# With --target, FILE is a binary from release.sh, and the dependencies do not come from this host.
set -euo pipefail
umask 022
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
repo=${here%/scripts/package}
target=$(realpath -m "${CARGO_TARGET_DIR:-$repo/target}")

usage() { sed -n '2,8s/^# \?//p' "$here/deb.sh"; }
die() { echo "deb.sh: $*" >&2; exit 2; }

program='' version='' out=$target/package triple='' tool_prefix='' emulator=()
while [ $# -gt 0 ]; do
    case $1:${2:+value} in
        --program:value) program=$2 ;;
        --target:value) triple=$2 ;;
        --version:value) version=$2 ;;
        --out:value) out=$2 ;;
        -h:* | --help:*) usage; exit 0 ;;
        *) usage >&2; exit 2 ;;
    esac
    shift 2
done
if [ -n "$triple" ]; then
    [ -n "$program" ] || die "--target needs --program: release.sh builds one"
    # shellcheck source=scripts/package/toolchain.sh
    source "$here/toolchain.sh"
    use_toolchain "$triple" "$target"
    require_portable "$program"
else
    command -v dpkg-shlibdeps >/dev/null || die "dpkg-shlibdeps is missing: apt-get install dpkg-dev"
    debian_arch=$(dpkg --print-architecture)
fi
if [ -z "$program" ]; then
    cargo build --locked --profile dist --bin raftq --manifest-path "$repo/Cargo.toml" --target-dir "$target"
    program=$target/dist/raftq
fi
program=$(realpath -m "$program")
raftq() { "${emulator[@]}" "$program" "$@"; }
raftq config --help >/dev/null 2>&1 || die "$program is no raftq of this source that runs here: leave out --program"

SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$repo" log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
version=${version:-$(raftq --version | cut -d' ' -f2)+$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d.%H%M%S)}
mkdir -p "$out"
package=$(realpath "$out")/raftq_${version}_$debian_arch.deb

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# dpkg-shlibdeps expects the layout of a source package.
mkdir -p "$work/debian/raftq"
touch "$work/debian/control"
cd "$work/debian/raftq"

put() { install -D -m 644 -t "$@"; } # DIRECTORY FILE...
completions() { raftq completions "$1" | install -D -m 644 /dev/stdin "usr/share/$2"; }

install -D -s --strip-program "${tool_prefix}strip" "$program" usr/bin/raftq
put lib/systemd/system "$here"/*.service
install -D -t usr/lib/raftq "$here/debian/prepare-commands"
install -d etc/raftq
put usr/share/raftq "$here"/debian/*.toml "$here/run-as-owner.conf"
put usr/share/raftq "$here"/monitoring/{alerts.yml,dashboard.json} "$repo/scripts/raftq.py"
put usr/share/doc/raftq "$repo"/{README,wire-spec}.md
put usr/share/doc/raftq/docs "$repo"/docs/*.{md,png,svg}
gzip -9n <"$repo/CHANGELOG.md" >usr/share/doc/raftq/changelog.gz
printf 'Apache 2.0 (/usr/share/common-licenses/Apache-2.0) or, at your choice:\n\n' |
    cat - "$repo/LICENSE-MIT" <(echo) "$here/THIRD-PARTY-NOTICES" >usr/share/doc/raftq/copyright
raftq man usr/share/man/man1
gzip -9n usr/share/man/man1/*.1
completions bash bash-completion/completions/raftq
completions zsh zsh/vendor-completions/_raftq
completions fish fish/vendor_completions.d/raftq.fish

install -D -t DEBIAN "$here"/debian/{postinst,prerm,postrm}
find lib usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums
if [ -n "$triple" ]; then
    # libgcc1 is the library's name in Debian 10.
    libraries=", libc6 (>= $GLIBC), libgcc-s1 | libgcc1"
else
    libraries=$(cd "$work" && dpkg-shlibdeps -O debian/raftq/usr/bin/raftq | sed -n 's/^shlibs:Depends=/, /p')
fi
# procps has the /bin/kill of the unit's reload.
cat >DEBIAN/control <<END
Package: raftq
Version: $version
Architecture: $debian_arch
Maintainer: ${DEBFULLNAME:-raftq maintainers} <${DEBEMAIL:-raftq@example.invalid}>
Installed-Size: $(du -sk --apparent-size . | cut -f1)
Depends: adduser, procps$libraries
Section: admin
Priority: optional
Description: replicated job queue in one binary
 Submit a command, and a node of a small cluster runs it; submit a payload, and
 one of your own workers gets it. Jobs survive the loss of a machine.
END
dpkg-deb --root-owner-group -Zgzip -z6 --build . "$package" >/dev/null
echo "$package"
