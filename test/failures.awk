# Prints the start of each failure in the output of `go test`, without the services' log lines and the
# headings of parent tests.
/^ *--- FAIL|^panic: |^WARNING: DATA RACE/ { heading = $0; remaining = 2; next }
remaining > 0 && !/^ *time=/ {
	if (heading != "") print heading
	print substr($0, 1, 400)
	heading = ""
	remaining--
}
