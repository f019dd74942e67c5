package schedules

import (
	"cmp"
	"maps"
	"regexp"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

var (
	// validDeclaredName matches APPLICATION.NAME. An operator's schedule has no dot, so the two kinds never share a name.
	validDeclaredName = regexp.MustCompile(`^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)+$`)
	// flagHint matches the CLI flags that errors name. They do not apply to a declaration.
	flagHint = regexp.MustCompile(` \(--[a-z, -]+\)`)
)

func isDeclaredName(name string) bool {
	return len(name) <= scope.MaxName && validDeclaredName.MatchString(name)
}

// Parse validates a schedule that an application declares, and returns its stored form. Every destination must belong
// to the application, which is why a tick needs no further check of permissions.
func Parse(application string, d clientwire.DeclaredSchedule) (wire.ScheduleSpec, error) {
	s := wire.ScheduleSpec{
		Name: application + "." + d.Name, Cron: d.Cron, TimeZone: d.TimeZone, Queue: d.Queue, Function: d.Function, Start: d.Start,
		Payload: d.Payload, Headers: maps.Clone(d.Headers), SkipIfPending: d.SkipIfPending,
		Ending: d.Ending, DeadlineMs: d.DeadlineMs, ResumableMs: d.ResumableMs, RetentionMs: d.RetentionMs,
	}
	if s.Queue != "" {
		s.Namespace = application
	}
	if s.OnEnd != nil {
		s.OnEnd.Namespace = cmp.Or(s.OnEnd.Namespace, application)
	}
	var nameErr error
	if len(d.Name) > scope.MaxToken || !validDeclaredName.MatchString(s.Name) {
		nameErr = protocol.Errorf(protocol.CodeInvalidName, "invalid name: use 1 to %d letters, digits, _ or -, with single dots between them", scope.MaxToken)
	}
	if e := protocol.AsError(cmp.Or(nameErr, normalizeDefinition(&s), checkOwnDestinations(application, &s))); e != nil {
		return s, protocol.Errorf(e.Code, "application %s cannot declare the schedule %.100q: %s", application, d.Name, flagHint.ReplaceAllString(e.Message, ""))
	}
	return s, nil
}

// checkOwnDestinations returns INVALID_NAME unless a normalized schedule uses only the named queues, routes and namespace of
// an application.
func checkOwnDestinations(application string, s *wire.ScheduleSpec) error {
	check := func(name string, grammar func(string) error) error {
		if scope.ApplicationOf(name) != application {
			return protocol.Errorf(protocol.CodeInvalidName, "%.200q is not one of its jobs or stages: use a name of the form %s.NAME", name, application)
		}
		return grammar(name)
	}
	if s.Start == "" {
		name, _ := scope.NamedQueue(s.Queue)
		return check(name, scope.CheckQueue)
	}
	err := check(s.Start, scope.CheckRoute)
	if s.Final != nil {
		err = cmp.Or(err, check(s.Final.Route, scope.CheckRoute))
	}
	if s.OnEnd == nil {
		return err
	}
	if s.OnEnd.Namespace != application {
		err = cmp.Or[error](err, protocol.Errorf(protocol.CodeInvalidName, "the on_end job has the namespace %.100q: use %s", s.OnEnd.Namespace, application))
	}
	return cmp.Or(err, check(s.OnEnd.Queue, scope.CheckQueue))
}
