# shellcheck shell=bash
# The toolchain of a release: GCC and an old glibc from conda-forge. The binary still uses the C
# library of the host that runs it. A script that sources this file defines `die`.

# The glibc of RHEL 8 and Debian 10.
GLIBC=2.28
GCC=14.3.0
# The Rust for ARM builds. It must satisfy Cargo.toml's rust-version.
CROSS_RUST=1.94.0

# use_toolchain TRIPLE TARGET_DIR: installs the toolchain if it is missing, and sets the variables
# that describe it. `emulator` is the command prefix that runs a binary of this triple.
# shellcheck disable=SC2034
use_toolchain() {
    local packages=("gcc_impl_linux-64=$GCC" "sysroot_linux-64=$GLIBC")
    [ "$(uname -sm)" = "Linux x86_64" ] || die "a release is built on x86-64 Linux"
    arch=${1%%-*}
    toolchain=$2/package/toolchains/$arch
    tool_prefix=$toolchain/bin/$arch-conda-linux-gnu-
    case $1 in
    x86_64-unknown-linux-gnu)
        debian_arch=amd64 node_arch=x64 elf_machine=X86-64 emulator=() release_cargo=(cargo build)
        ;;
    aarch64-unknown-linux-gnu)
        command -v qemu-aarch64 >/dev/null || die "qemu-aarch64 is missing: apt-get install qemu-user"
        packages+=("gcc_impl_linux-$arch=$GCC" "sysroot_linux-$arch=$GLIBC")
        packages+=("rust=$CROSS_RUST" "rust-std-$1=$CROSS_RUST")
        debian_arch=arm64 node_arch=arm64 elf_machine=AArch64
        emulator=(qemu-aarch64 -L "$toolchain/$arch-conda-linux-gnu/sysroot")
        release_cargo=(env "RUSTC=$toolchain/bin/rustc" cargo build)
        ;;
    *) die "unknown target $1: expected x86_64-unknown-linux-gnu or aarch64-unknown-linux-gnu" ;;
    esac
    install_toolchain "${packages[@]}"
}

install_toolchain() {
    # An environment contains its own path, so a moved one is installed again.
    local stamp="$toolchain $*" gcc_dir=$toolchain/lib/gcc/$arch-conda-linux-gnu/$GCC
    if cmp -s - "$toolchain/installed" <<<"$stamp"; then return; fi
    command -v micromamba >/dev/null ||
        die "micromamba is missing: put it on PATH (see https://mamba.readthedocs.io)"
    echo "Installing $* in $toolchain" >&2
    rm -rf "$toolchain"
    micromamba create --quiet --yes --prefix "$toolchain" --override-channels --channel conda-forge \
        "$@" >&2
    # This GCC would make every binary load its libraries from the toolchain's directory.
    sed -i 's/%{!static:-rpath [^}]*}//' "$gcc_dir/specs"
    # With this library, the sysroot can run the binary.
    cp "$gcc_dir/libgcc_s.so.1" "$toolchain/$arch-conda-linux-gnu/sysroot/lib64"
    echo "$stamp" >"$toolchain/installed"
}

# require_portable FILE: fails unless the binary needs only glibc $GLIBC and libgcc.
require_portable() {
    local headers newest others
    headers=$(LC_ALL=C "${tool_prefix}readelf" --wide --file-header --dynamic --version-info "$1") ||
        die "$1 is not a binary"
    grep -q "Machine:.* $elf_machine$" <<<"$headers" || die "$1 is not a binary for $arch"
    # Names such as GLIBC_ABI_DT_RELR sort after every number.
    newest=$({ echo "$GLIBC" && sed -n 's/.*Name: GLIBC_\([^ ]*\).*/\1/p' <<<"$headers"; } |
        sort -V | tail -n 1)
    [ "$newest" = "$GLIBC" ] || die "$1 needs glibc $newest, but a release must run on $GLIBC"
    if grep -qE '\((RPATH|RUNPATH)\)' <<<"$headers"; then
        die "$1 has a library search path, but a release must use the host's libraries"
    fi
    others=$(sed -nE '/\[(ld-linux-.*|lib(c|dl|gcc_s|m|pthread|rt|util))\.so/d
        s/.*\(NEEDED\).*\[(.*)\]/\1/p' <<<"$headers")
    [ -z "$others" ] || die "$1 needs ${others//$'\n'/, }, but a release may need only glibc and libgcc"
}
