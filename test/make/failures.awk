# Prints a summary of each failure in the output of `go test`: its first two lines and the last line that the test
# itself wrote, which is usually the failed assertion. It omits the services' log lines and the headings of parent tests.
function finish() {
	if (last != "") print substr(last, 1, 400)
	last = ""
	failed = 0
}
/^ *--- FAIL|^panic: |^WARNING: DATA RACE/ { finish(); heading = $0; remaining = 2; failed = 1; next }
/^(FAIL|ok|PASS|=== | *--- )/ { finish() }
remaining > 0 && !/^ *time=/ {
	if (heading != "") print heading
	print substr($0, 1, 400)
	heading = ""
	remaining--
	next
}
failed && /^ +[a-z_0-9]+_test\.go:[0-9]+: / { last = $0 }
END { finish() }
