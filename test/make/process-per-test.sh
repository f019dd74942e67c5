#!/usr/bin/env bash
# Usage: go test -exec /path/to/process-per-test.sh PACKAGE
#
# Runs each top-level test in its own process, with one process per core. It suits tests that cannot share a process
# in parallel. With -run, it runs the test binary unchanged.
set -euo pipefail

skip='^$'
for argument in "$@"; do
	case $argument in
	-test.run=*) exec "$@" ;;
	-test.skip=?*) skip=${argument#-test.skip=} ;;
	esac
done

# The output of a test is printed when it ends, so that the lines of two tests do not alternate.
"$1" -test.list=^Test | grep -Ev "$skip" | xargs -P "$(getconf _NPROCESSORS_ONLN)" -I {} \
	sh -c 'output=$("$@" 2>&1); status=$?; printf "%s\n" "$output"; [ $status = 0 ]' sh "$@" '-test.run=^{}$'
