#!/usr/bin/env bash
# Validates openapi.json, generates a Python and a TypeScript client from it, and runs both clients
# against a temporary node. A warning from any tool is a failure.
#
#   scripts/check/openapi.sh [RAFTQ]     by default, the binary in $RAFTQ or the release build
#
# Needs Python 3.11 and Node.js 20. The generators are installed in target/openapi.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
raftq=$(realpath "${1:-${RAFTQ:-$target/release/raftq}}")
tools=$target/openapi
clients=$PWD/tests/openapi

echo "installing the generators"
[ -x "$tools/python/bin/pip" ] || python3 -m venv "$tools/python"
"$tools/python/bin/pip" install --quiet --disable-pip-version-check \
    openapi-python-client==0.29.1 openapi-spec-validator==0.9.0
npm install --silent --no-fund --no-audit --prefix "$tools/node" \
    openapi-typescript@7.13.0 openapi-fetch@0.17.0 typescript@5.9.3
export PATH=$tools/python/bin:$tools/node/node_modules/.bin:$PATH

work=$(mktemp -d)
node=
clean_up() {
    [ -z "$node" ] || { kill "$node" && wait "$node"; } || true
    rm -rf "$work"
}
trap clean_up EXIT
cd "$work"

port=$(python -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
address=127.0.0.1:$port
api=http://$address/api/v1
"$raftq" node --id 1 --listen "$address" --peers "1=$address" --data data --trust-socket-owner \
    2>node.log &
node=$!
if ! RAFTQ_ADDRS=$address "$raftq" --timeout 60s cluster ready --wait >/dev/null; then
    cat node.log >&2
    exit 1
fi
curl --silent --show-error --fail --output openapi.json "$api/openapi.json"

openapi-spec-validator openapi.json

echo "Python"
openapi-python-client generate --path openapi.json --meta none --output-path raftq_client \
    --fail-on-warning
PYTHONPATH=. python -B -W error "$clients/client.py" "$api"

echo "TypeScript"
ln -s "$tools/node/node_modules" node_modules
echo '{"type": "module"}' >package.json
# openapi-typescript exits with 0 after a warning, which it prints to stderr.
openapi-typescript openapi.json --output api.d.ts 2>warnings
if [ -s warnings ]; then
    cat warnings >&2
    exit 1
fi
cp "$clients/client.ts" .
tsc --strict --target es2022 --module nodenext client.ts
node --input-type=module --eval "import { run } from './client.js'; await run('$api');"

echo "passed"
