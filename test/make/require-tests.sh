#!/usr/bin/env bash
# Usage: go test -exec /path/to/require-tests.sh -run 'TestA|TestB' PACKAGE
#
# Runs a test binary only if every alternative of its -run pattern matches a top-level test. Without this check,
# `go test` passes when a selected test has been renamed. The pattern must not contain "|" inside parentheses.
set -euo pipefail

for argument in "$@"; do
	[[ $argument == -test.run=?* ]] || continue
	IFS='|' read -ra patterns <<<"${argument#-test.run=}"
	for pattern in "${patterns[@]}"; do
		matches=$("$1" -test.list="${pattern%%/*}")
		if ! grep -q '^Test' <<<"$matches"; then
			printf -- '--- FAIL: -run %s\n    no test in %s matches; update the selection in test/make\n' "$pattern" "$PWD"
			exit 1
		fi
	done
done
exec "$@"
