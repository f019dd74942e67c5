#!/usr/bin/env bash
# Changes the checkout to use the latest releases of nats.go, nats-py and nats.js, and prints the changes. The SDKs depend
# on details of these clients, and a Go program can select a newer nats.go than the SDK requires.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

GOWORK=off go -C pkg get github.com/nats-io/nats.go@latest
nats_py=$(python3 -m pip index versions --json nats-py | python3 -c 'import json, sys; print(json.load(sys.stdin)["latest"])')
perl -pi -e "s/(nats-py(?:\\[nkeys\\])?[=~]=)[0-9.]+/\${1}$nats_py/" test/harness/python.go sdk/python/pyproject.toml
npm --prefix sdk/typescript pkg set "dependencies.@nats-io/transport-node=$(npm view @nats-io/transport-node version)"
git --no-pager diff -- pkg/go.mod sdk
