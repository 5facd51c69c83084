#!/usr/bin/env bash
# The quick checks of all that is packaged: units, Debian package, manifests, alert rules, dashboard, Python client.
#
#   check.sh [PROGRAM]      without it, a debug build
#
# Needs Debian with python3-venv, dpkg-dev and systemd. It fetches the other tools into target/package/tools.
set -euo pipefail
program=${1:+$(realpath "$1")}
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
tools=$target/package/tools
if [ -z "$program" ]; then
    cargo build --locked --quiet --bin raftq
    program=$target/debug/raftq
fi

[ -x "$tools/bin/pip" ] || python3 -m venv "$tools"
export PATH=$tools/bin:$PATH
pip install --quiet --disable-pip-version-check --no-compile kubernetes-validate mypy types-PyYAML

# Before Debian 13 promtool is part of the server's package, which would start a server if it were installed.
if ! command -v promtool >/dev/null; then
    download() { (cd "$tools" && { apt-get download -qq promtool || apt-get download -qq prometheus; }); }
    download 2>/dev/null || { apt-get update -qq && download; }
    dpkg-deb --fsys-tarfile "$tools"/prom*.deb | tar -x -C "$tools" --strip-components 2 ./usr/bin/promtool
    rm "$tools"/prom*.deb
fi

mypy --strict --cache-dir "$tools/mypy-cache" scripts/package/checks/*.py
RAFTQ=$program python -B -m unittest discover --start-directory scripts/package/checks
