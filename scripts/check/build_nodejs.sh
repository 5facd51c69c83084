#!/usr/bin/env bash
# Builds a copy of the Node.js package, so that a check does not depend on clients/node/dist, which
# clients/node/run-tests deletes. DIRECTORY gets package.json, dist and node_modules.
#
#   build_nodejs.sh DIRECTORY
set -euo pipefail
package=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../clients/node")
mkdir -p "${1:?usage: $0 DIRECTORY}"
cd "$1"
cp -r "$package"/{.npmrc,package.json,package-lock.json,tsconfig.json,build.mjs,src} .
if cmp -s package-lock.json "$package/node_modules/.installed-lock"; then
    ln -s "$package/node_modules" node_modules
else
    npm ci --include=dev --ignore-scripts --prefer-offline --no-audit --no-fund --loglevel error
fi
npm run --silent build
rm -r src
