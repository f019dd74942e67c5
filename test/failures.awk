# Prints the start of each failure in the output of `go test`, without the services' log lines.
/^ *--- FAIL|^panic: |^WARNING: DATA RACE/ { remaining = 4 }
remaining > 0 && !/^ *time=/ { print substr($0, 1, 300); remaining-- }
