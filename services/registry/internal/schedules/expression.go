package schedules

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/robfig/cron/v3"
)

const (
	maxExpressionBytes = 256
	// searchYears is the longest gap between two years in which February 29 has the same weekday.
	searchYears = 40

	allDays     = 1<<32 - 2
	allWeekdays = 1<<7 - 1
)

// toSunday matches a weekday range that ends with Sunday as the seventh day.
var toSunday = regexp.MustCompile(`(?i)^(?:0?([0-7])-0?7|0?([1-6]|mon|tue|wed|thu|fri|sat)-sun|(sun|mon|tue|wed|thu|fri|sat)-0?7)(?:/([1-7]))?$`)

// expression matches wall clock readings, which are represented as times in UTC. The library parses the fields
// and matches the time of day. It lacks L, the weekday 7 and Debian's rule for the two day fields.
type expression struct {
	fields  *cron.SpecSchedule
	lastDay bool // the day field has L
	// needsBothDays is set if a date must match the day and the weekday, instead of either.
	needsBothDays bool
}

// parseExpression parses a cron expression.
func parseExpression(text string) (*expression, error) {
	if len(text) > maxExpressionBytes {
		return nil, errors.New("it is too long")
	}
	if strings.Contains(text, "=") { // the parser panics on some TZ= prefixes
		return nil, errors.New("the time zone is a separate setting (--time-zone)")
	}
	e, texts := &expression{}, strings.Fields(text)
	dayText, weekdayText := "*", "*"
	if n := len(texts); n >= 5 {
		dayText, weekdayText = texts[n-3], texts[n-1]
		days := slices.DeleteFunc(strings.Split(dayText, ","), func(part string) bool { return strings.EqualFold(part, "L") })
		texts[n-3], texts[n-1] = strings.Join(days, ","), rewriteSunday(weekdayText)
		e.lastDay = texts[n-3] != dayText
		texts[n-3] = cmp.Or(texts[n-3], ",") // an empty list
	}
	parsed, err := cron.NewParser(cron.SecondOptional | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor).Parse(strings.Join(texts, " "))
	switch {
	case err != nil && strings.Contains(err.Error(), "strconv."): // the library does not wrap the error
		return nil, errors.New("a field has an unsupported value: use numbers, names, *, ranges, lists and steps, or L for the last day")
	case err != nil:
		return nil, errors.New(strings.Replace(err.Error(), "maximum (6)", "maximum (7)", 1))
	}
	f, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return nil, errors.New("@every is not supported")
	}
	if min(f.Second, f.Minute, f.Hour, f.Month, f.Dow) == 0 || f.Dom == 0 && !e.lastDay { // Next would test every second of five years
		return nil, errors.New("a field has no value")
	}
	e.fields, e.needsBothDays = f, strings.ContainsAny(dayText[:1]+weekdayText[:1], "*?")
	if e.next(time.Unix(0, 0).UTC()).IsZero() {
		return nil, errors.New("no date matches it")
	}
	return e, nil
}

// rewriteSunday replaces the seventh day in a weekday field with 0.
func rewriteSunday(field string) string {
	parts := strings.Split(field, ",")
	for i, part := range parts {
		if part == "7" || part == "07" {
			parts[i] = "0"
		} else if m := toSunday.FindStringSubmatch(part); m != nil {
			from := strings.ToLower(m[1] + m[2] + m[3])
			first, err := strconv.Atoi(from)
			if err != nil {
				first = slices.Index([]string{"sun", "mon", "tue", "wed", "thu", "fri", "sat"}, from)
			}
			var days []string
			for d := first; d <= 7; d += int(cmp.Or(m[4], "1")[0] - '0') {
				days = append(days, strconv.Itoa(d%7))
			}
			parts[i] = strings.Join(days, ",")
		}
	}
	return strings.Join(parts, ",")
}

// next returns the first matching reading after another, or the zero time if there is none.
func (e *expression) next(after time.Time) time.Time {
	daily := *e.fields
	daily.Dom, daily.Dow, daily.Location = allDays, allWeekdays, time.UTC
	for date := after.Truncate(day); date.Year() <= after.Year()+searchYears; date = date.Add(day) {
		if !e.matchesDate(date) {
			continue
		}
		from := date.Add(-time.Second)
		if from.Before(after) {
			from = after
		}
		if match := daily.Next(from); match.Before(date.Add(day)) {
			return match
		}
	}
	return time.Time{}
}

func (e *expression) matchesDate(date time.Time) bool {
	isDay := e.fields.Dom&(1<<date.Day()) != 0 || e.lastDay && date.Add(day).Day() == 1
	isWeekday := e.fields.Dow&(1<<date.Weekday()) != 0
	return e.fields.Month&(1<<date.Month()) != 0 && (isDay && isWeekday || !e.needsBothDays && (isDay || isWeekday))
}
