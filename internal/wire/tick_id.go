package wire

import "regexp"

// tickSuffix matches the end of the ids that ScheduleSpec.ExecutionID returns.
var tickSuffix = regexp.MustCompile(`-\d{8}T\d{6}Z$`)

// IsTickID reports whether a schedule could give id to the execution of a tick.
func IsTickID(id string) bool { return tickSuffix.MatchString(id) }
