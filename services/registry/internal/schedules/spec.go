package schedules

import (
	"bytes"
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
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
	return cmp.Or(checkName(s.Name), err, checkSteps(s.Cron), normalizeDestination(s), checkSize(s), inFlag("--header", checkHeaders(s)))
}

// inFlag adds the CLI flag that has caused err to its message. It returns nil if err is nil.
func inFlag(flag string, err error) error {
	if e := protocol.AsError(err); e != nil {
		return protocol.Errorf(e.Code, "%s (%s)", e.Message, flag)
	}
	return nil
}

// normalizeStart validates the destination of a schedule that starts executions.
func normalizeStart(s *wire.ScheduleSpec) (err error) {
	if s.Start == "" || s.Queue+s.Topic+s.Function+s.Namespace != "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "a schedule that starts executions or has a completion route needs a start route (--start), and no queue, topic, function or namespace (--queue, --topic, --function, --namespace)")
	}
	if limit := scope.MaxToken - len(executionID("", time.Time{})); len(s.Name) > limit {
		return protocol.Errorf(protocol.CodeInvalidName, "the schedule name %.100q is too long to begin an execution id: use at most %d characters", s.Name, limit)
	}
	if s.Start, err = scope.BareRoute(s.Start); err != nil {
		return inFlag("--start", err)
	}
	if s.OnSuccess != "" {
		s.OnSuccess, err = scope.BareRoute(s.OnSuccess)
	}
	return cmp.Or(inFlag("--on-success", err), scope.CheckReserved(executionID(s.Name, time.Time{})))
}

func normalizeDestination(s *wire.ScheduleSpec) (err error) {
	switch {
	case s.Start+s.OnSuccess != "":
		return normalizeStart(s)
	case (s.Queue == "") == (s.Topic == ""):
		return protocol.Errorf(protocol.CodeInvalidArgs, "a schedule needs exactly one destination: set a queue (--queue), a topic (--topic) or a start route (--start)")
	case s.Topic != "" && s.SkipIfPending:
		return protocol.Errorf(protocol.CodeInvalidArgs, "a schedule for a topic cannot skip ticks (--skip-if-pending), because each subscriber has its own backlog: remove the option, or publish to a queue")
	case s.Topic != "":
		s.Topic, err = scope.Topic(s.Topic)
		err = inFlag("--topic", err)
	default:
		s.Queue, err = admin.QueueName(s.Queue)
		err = inFlag("--queue", err)
	}
	_, isNamed := scope.NamedQueue(s.Queue)
	_, isSubscriber := scope.ParseSubscriber(s.Queue)
	switch {
	case err != nil:
		return err
	case isSubscriber:
		return protocol.Errorf(protocol.CodeInvalidArgs, "cannot publish to the subscriber queue %.300q (--queue): set its topic instead (--topic)", s.Queue)
	case isNamed && s.Function == "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "a schedule for the named queue %s needs a function: set one (--function), or name an execution's queue as EXECUTION/ROUTE (--queue)", s.Queue)
	case isNamed:
		s.Namespace = cmp.Or(s.Namespace, protocol.DefaultNamespace)
		if len(s.Payload) == 0 {
			s.Payload = []byte("null")
		}
		return cmp.Or(inFlag("--function", scope.CheckFunction(s.Function)), inFlag("--namespace", scope.CheckNamespace(s.Namespace)))
	case s.Function != "" || s.Namespace != "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "a function and a namespace apply only to a named queue: remove them (--function, --namespace)")
	default:
		return nil
	}
}

func checkSize(s *wire.ScheduleSpec) error {
	size := len(s.Payload)
	for name, value := range s.Headers {
		size += len(name) + len(value)
	}
	if size > wire.MaxScheduleBytes {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the payload and headers have %d bytes, exceeding a schedule's limit of %d: send a reference to the data instead", size, wire.MaxScheduleBytes)
	}
	return nil
}

func checkHeaders(s *wire.ScheduleSpec) error {
	headers := make(map[string][]string, len(s.Headers))
	for name, value := range s.Headers {
		if slices.ContainsFunc(ownHeaders, func(own string) bool { return strings.EqualFold(own, name) }) {
			return protocol.Errorf(protocol.CodeReservedHeader, "a schedule cannot have the header %q, because each tick determines its own id and time: remove it", name)
		}
		if strings.EqualFold(name, protocol.HeaderUniqueKey) || strings.EqualFold(name, protocol.HeaderUniqueReplace) {
			return protocol.Errorf(protocol.CodeReservedHeader, "a schedule cannot have the header %q: to keep runs from overlapping, set --skip-if-pending and remove the header", name)
		}
		headers[name] = []string{value}
	}
	if err := protocol.CheckHeaders(headers); err != nil {
		return err
	}
	if _, err := wire.ExtractExpiry(headers, meshtime.Now(), time.Time{}); err != nil {
		return err
	}
	_, _, err := wire.ExtractOrdering(headers)
	return err
}

// haveSameTicks reports whether two normalized definitions have the same expression and time zone.
func haveSameTicks(a, b *wire.ScheduleSpec) bool {
	return a.Cron == b.Cron && a.TimeZone == b.TimeZone
}

// haveSameMessage reports whether two normalized definitions have the same destination, content and options.
func haveSameMessage(a, b *wire.ScheduleSpec) bool {
	return a.Queue == b.Queue && a.Topic == b.Topic && a.Function == b.Function && a.Namespace == b.Namespace &&
		a.Start == b.Start && a.OnSuccess == b.OnSuccess && a.SkipIfPending == b.SkipIfPending &&
		bytes.Equal(a.Payload, b.Payload) && maps.Equal(a.Headers, b.Headers)
}
