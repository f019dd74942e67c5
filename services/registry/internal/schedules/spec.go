package schedules

import (
	"bytes"
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

var validName = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

// ownHeaders are the headers that a schedule sets itself or that would contradict its ticks.
var ownHeaders = []string{wire.HeaderScheduleName, wire.HeaderScheduleTick, protocol.HeaderDedup, protocol.HeaderDeliverAt, protocol.HeaderDelayMs, protocol.HeaderExpiresAt}

func checkName(name string) error {
	if !validName.MatchString(name) {
		return protocol.Errorf(protocol.CodeInvalidName, "invalid schedule name %.100q: use 1 to 64 letters, digits, _ or -", name)
	}
	return nil
}

// normalize validates a definition and rewrites it with its defaults and full names.
func normalize(s *wire.ScheduleSpec) error {
	s.Cron, s.TimeZone = strings.Join(strings.Fields(s.Cron), " "), cmp.Or(s.TimeZone, "UTC")
	_, err := parseCalendar(s.Cron, s.TimeZone)
	return cmp.Or(checkName(s.Name), err, checkSteps(s.Cron), normalizeDestination(s), checkContent(s))
}

// normalizeStart validates the destination of a schedule that starts executions.
func normalizeStart(s *wire.ScheduleSpec) (err error) {
	if s.Start == "" || s.Queue+s.Topic+s.Function+s.Namespace != "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "a schedule that starts executions or has a completion route needs a start route, and no queue, topic, function or namespace")
	}
	if limit := scope.MaxToken - len(executionID("", time.Time{})); len(s.Name) > limit {
		return protocol.Errorf(protocol.CodeInvalidName, "the schedule name %.100q is too long to begin an execution id: use at most %d characters", s.Name, limit)
	}
	if s.Start, err = scope.BareRoute(s.Start); err == nil && s.OnSuccess != "" {
		s.OnSuccess, err = scope.BareRoute(s.OnSuccess)
	}
	return cmp.Or(err, scope.CheckReserved(executionID(s.Name, time.Time{})))
}

func normalizeDestination(s *wire.ScheduleSpec) (err error) {
	switch {
	case s.Start+s.OnSuccess != "":
		return normalizeStart(s)
	case (s.Queue == "") == (s.Topic == ""):
		return protocol.Errorf(protocol.CodeInvalidArgs, "a schedule needs exactly one destination: set a queue, a topic or a start route")
	case s.Topic != "":
		s.Topic, err = scope.Topic(s.Topic)
	default:
		s.Queue, err = admin.QueueName(s.Queue)
	}
	_, isNamed := scope.NamedQueue(s.Queue)
	_, isSubscriber := scope.ParseSubscriber(s.Queue)
	switch {
	case err != nil:
		return err
	case isSubscriber:
		return protocol.Errorf(protocol.CodeInvalidArgs, "cannot publish to the subscriber queue %.300q: set its topic instead", s.Queue)
	case isNamed && s.Function == "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "a schedule for the named queue %s needs a function: set one, or name an execution's queue as EXECUTION/ROUTE", s.Queue)
	case isNamed:
		s.Namespace = cmp.Or(s.Namespace, protocol.DefaultNamespace)
		if len(s.Payload) == 0 {
			s.Payload = []byte("null")
		}
		return cmp.Or(scope.CheckFunction(s.Function), scope.CheckNamespace(s.Namespace))
	case s.Function != "" || s.Namespace != "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "a function and a namespace apply only to a named queue: remove them")
	default:
		return nil
	}
}

// checkContent validates the payload and headers of a schedule.
func checkContent(s *wire.ScheduleSpec) error {
	size, headers := len(s.Payload), make(map[string][]string, len(s.Headers))
	for name, value := range s.Headers {
		if slices.ContainsFunc(ownHeaders, func(own string) bool { return strings.EqualFold(own, name) }) {
			return protocol.Errorf(protocol.CodeReservedHeader, "a schedule cannot have the header %q, because each tick determines its own id and time: remove it", name)
		}
		if strings.EqualFold(name, protocol.HeaderUniqueKey) || strings.EqualFold(name, protocol.HeaderUniqueReplace) {
			return protocol.Errorf(protocol.CodeReservedHeader, "a schedule cannot have the header %q, because schedules do not support unique keys: remove it; "+
				"to keep runs from overlapping, use a FIFO queue and the header %s", name, protocol.HeaderGroup)
		}
		size += len(name) + len(value)
		headers[name] = []string{value}
	}
	if size > wire.MaxScheduleBytes {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the payload and headers have %d bytes, exceeding a schedule's limit of %d: send a reference to the data instead", size, wire.MaxScheduleBytes)
	}
	if err := protocol.CheckHeaders(headers); err != nil {
		return err
	}
	if _, err := wire.ExtractExpiry(headers, time.Now(), time.Time{}); err != nil {
		return err
	}
	_, _, err := wire.ExtractOrdering(headers)
	return err
}

// haveSameTicks reports whether two normalized definitions have the same expression and time zone.
func haveSameTicks(a, b *wire.ScheduleSpec) bool {
	return a.Cron == b.Cron && a.TimeZone == b.TimeZone
}

// haveSameMessage reports whether two normalized definitions have the same destination and content.
func haveSameMessage(a, b *wire.ScheduleSpec) bool {
	return a.Queue == b.Queue && a.Topic == b.Topic && a.Function == b.Function && a.Namespace == b.Namespace &&
		a.Start == b.Start && a.OnSuccess == b.OnSuccess && bytes.Equal(a.Payload, b.Payload) && maps.Equal(a.Headers, b.Headers)
}
