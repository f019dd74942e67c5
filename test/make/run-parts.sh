#!/usr/bin/env bash
# Usage: test/make/run-parts.sh TARGET...
#
# Runs each make target once, in order, and prints a report. A script can also source this file for its functions.
set -euo pipefail

report=$(mktemp -d)
trap 'rm -r "$report"' EXIT
trap 'exit 130' INT
touch "$report/failures"
overall=PASS

# run_part runs a command and records its result, duration and seed. A failure does not stop the script.
run_part() {
	local start=$SECONDS result=PASS seed
	printf '\n==> %s\n' "$*"
	if ! "$@" 2>&1 | tee "$report/log"; then
		result=FAIL overall=FAIL
		{ echo "Failed: $*"; awk -f test/make/failures.awk "$report/log"; echo; } >>"$report/failures"
	fi
	seed=$(grep -a -m1 -oE 'WAYBILL_SEED=[0-9]+' "$report/log" || true)
	printf '%s  %-27s %5d s  %s\n' "$result" "$*" $((SECONDS - start)) "$seed" >>"$report/results"
}

# print_report prints the first lines of each test failure and the result of each part. It fails if a part failed.
print_report() {
	echo
	cat "$report/failures" "$report/results"
	printf '%s  %-27s %5d s\n' "$overall" total "$SECONDS"
	[ "$overall" = PASS ]
}

if [ "${BASH_SOURCE[0]}" = "$0" ]; then
	for target in "$@"; do
		run_part make "$target"
	done
	print_report
fi
