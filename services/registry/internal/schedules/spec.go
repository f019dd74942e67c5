package schedules

import (
	"bytes"
	"cmp"
	"encoding/json"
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
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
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
func normalize(s *wire.ScheduleSpec) error { return cmp.Or(checkName(s.Name), normalizeDefinition(s)) }

// normalizeDefinition is like normalize, but does not check the form of the name.
func normalizeDefinition(s *wire.ScheduleSpec) error {
	s.Canonicalize()
	_, err := parseCalendar(s.Cron, s.TimeZone)
	return cmp.Or(checkAmbiguity(s.Cron), err, checkSteps(s.Cron), normalizeDestination(s), checkSize(s), inFlag("--header", checkInputHeaders(s)), checkJobEnd(s))
}

// checkInputHeaders validates the headers of a schedule's message. The input of a declared execution can also have a once
// key, which an SDK adds for a stage with once_field.
func checkInputHeaders(s *wire.ScheduleSpec) error {
	key, hasKey := s.Headers[clientwire.HeaderOnceKey]
	if !hasKey || s.Start == "" || scope.ApplicationOf(s.Name) == "" {
		return checkHeaders(s.Headers)
	}
	others := maps.Clone(s.Headers)
	delete(others, clientwire.HeaderOnceKey)
	return cmp.Or(checkHeaders(others), protocol.CheckHeaderValue(clientwire.HeaderOnceKey, key))
}

// checkJobEnd validates the on_end job of a schedule's jobs, if they have one.
func checkJobEnd(s *wire.ScheduleSpec) error {
	job, err := endOfJobs(s)
	if job == nil {
		return err
	}
	name, isJob := scope.NamedQueue(s.Queue)
	if !isJob || scope.ApplicationOf(job.Queue) != scope.ApplicationOf(name) || !slices.Contains([]string{"", s.Namespace, protocol.DefaultNamespace}, job.Namespace) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the header %s applies only to a job: name a job of the same application and namespace (--on-end)", protocol.HeaderOnEnd)
	}
	return cmp.Or(scope.CheckQueue(job.Queue), normalizeEnding(&clientwire.Ending{OnEnd: job}))
}

// endOfJobs returns the on_end job in the headers of a schedule, or nil.
func endOfJobs(s *wire.ScheduleSpec) (job *protocol.EndJob, _ error) {
	if text, ok := s.Headers[protocol.HeaderOnEnd]; ok {
		return protocol.ParseOnEnd(text)
	}
	return job, nil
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
	if s.Queue+s.Topic+s.Function+s.Namespace != "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "a schedule that starts executions (--start) has no queue, topic, function or namespace: remove them (--queue, --topic, --function, --namespace)")
	}
	if limit := scope.MaxToken - len(new(wire.ScheduleSpec).ExecutionID(time.Time{})); len(s.Name) > limit {
		return protocol.Errorf(protocol.CodeInvalidName, "the schedule name %.100q is too long to begin an execution id: use at most %d characters", s.Name, limit)
	}
	if s.Start, err = scope.BareRoute(s.Start); err != nil {
		return inFlag("--start", err)
	}
	return cmp.Or(scope.CheckReserved(s.ExecutionID(time.Time{})), normalizeEnding(&s.Ending),
		checkDuration("--deadline", s.DeadlineMs, time.Millisecond),
		checkDuration("--resumable", s.ResumableMs, time.Second),
		checkDuration("--retention", s.RetentionMs, time.Second))
}

// normalizeEnding validates the final stage and the on_end job, so that the router does not refuse every tick.
func normalizeEnding(e *clientwire.Ending) (err error) {
	if final := e.Final; final != nil {
		final.Route, err = scope.BareRoute(final.Route)
		err = inFlag("--final", cmp.Or(err, checkHeaders(final.Headers)))
	}
	if job := e.OnEnd; job != nil {
		job.Namespace = cmp.Or(job.Namespace, protocol.DefaultNamespace)
		err = cmp.Or(err, inFlag("--on-end", cmp.Or(scope.CheckFunction(job.Function), scope.CheckNamespace(job.Namespace), checkHeaders(job.Headers))))
	}
	return err
}

// checkDuration validates a setting of a start request, for which 0 selects the default.
func checkDuration(flag string, ms int64, least time.Duration) error {
	if ms != 0 && (ms < least.Milliseconds() || ms > protocol.MaxDurationMs) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid duration of %d ms: must be from %v to one year (%s)", ms, least, flag)
	}
	return nil
}

func normalizeDestination(s *wire.ScheduleSpec) (err error) {
	switch {
	case s.Start != "":
		return normalizeStart(s)
	case s.RunSettings != wire.RunSettings{}:
		return protocol.Errorf(protocol.CodeInvalidArgs, "the settings of an execution (--final, --on-end, --deadline, --resumable, --retention) need a start route: set one (--start), or remove them")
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
	final, onEnd := cmp.Or(s.Final, &protocol.StageMessage{}), cmp.Or(s.OnEnd, &protocol.EndJob{})
	size := len(s.Payload) + len(final.Data) + len(onEnd.Args)
	for _, headers := range []map[string]string{s.Headers, final.Headers, onEnd.Headers} {
		for name, value := range headers {
			size += len(name) + len(value)
		}
	}
	if size > wire.MaxScheduleBytes {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the payloads and headers have %d bytes, exceeding a schedule's limit of %d: send a reference to the data instead", size, wire.MaxScheduleBytes)
	}
	return nil
}

func checkHeaders(given map[string]string) error {
	headers := make(map[string][]string, len(given))
	for name, value := range given {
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
	if _, err := protocol.ParseLabels(given[protocol.HeaderLabels]); err != nil {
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

// haveSameDefinition reports whether two normalized definitions are equal. It compares their stored forms, in which an
// empty payload or map equals a missing one.
func haveSameDefinition(a, b *wire.ScheduleSpec) bool {
	first, firstErr := json.Marshal(a)
	second, secondErr := json.Marshal(b)
	return firstErr == nil && secondErr == nil && bytes.Equal(first, second)
}
