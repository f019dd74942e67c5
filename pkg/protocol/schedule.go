package protocol

import "time"

// MaxSchedule is how far ahead a message may be scheduled: ten years.
const MaxSchedule = 3653 * 24 * time.Hour

// CheckSchedule returns due, or the zero time if due is not after now. It returns INVALID_ARGS if
// due is more than MaxSchedule ahead.
func CheckSchedule(due, now time.Time) (time.Time, error) {
	if due.After(now.Add(MaxSchedule)) {
		return time.Time{}, Errorf(CodeInvalidArgs, "delivery time %s is more than ten years ahead", due.Format(time.RFC3339))
	}
	if !due.After(now) {
		return time.Time{}, nil
	}
	return due, nil
}
