package schedules

import (
	"regexp"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

var (
	spacedComma = regexp.MustCompile(` ?, ?`)
	// weekdayNumber matches a number in a weekday field, other than a step.
	weekdayNumber = regexp.MustCompile(`(?:^|[,-])\d`)
)

// checkAmbiguity returns INVALID_ARGS, with the likely meaning, for an expression that the parser would read differently
// from its author. Single spaces must separate the fields. The check applies only to new definitions, so a stored
// schedule keeps its ticks.
func checkAmbiguity(expression string) error {
	refuse := func(format string, args ...any) error {
		return protocol.Errorf(protocol.CodeInvalidArgs, "ambiguous cron expression %.100q: "+format, append([]any{expression}, args...)...)
	}
	fields := strings.Fields(expression)
	n := len(fields)
	switch joined := spacedComma.ReplaceAllString(expression, ","); {
	case joined != expression:
		return refuse("a space next to a comma starts a new field; you probably mean %.100q", joined)
	case n == 6 && (fields[2] == "?" || fields[4] == "?"):
		return refuse("its ? suggests that the last field is a year, as in AWS, but of six fields the first is the second; you probably mean %.100q",
			strings.Join(fields[:5], " "))
	case n == 7:
		return refuse("a year field, as in Quartz, is not supported; you probably mean %.100q", strings.Join(fields[:6], " "))
	case n < 5 || n > 6:
		return nil // the parser reports it
	case fields[n-2] == "?" || slices.Contains(fields[:n-3], "?"):
		return refuse("? applies only to the day and the weekday; use * for every value")
	case fields[n-3] == "?" && weekdayNumber.MatchString(fields[n-1]):
		return refuse("its ? suggests Quartz or AWS, where weekday 1 is Sunday, but in cron it is Monday; name the weekdays, such as mon-fri")
	default:
		return nil
	}
}
