package cli

import (
	"strings"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// queueName is a parsed queue argument.
type queueName struct {
	scope.Name

	full string // as printed by queue ls
}

// Accepted forms of queue arguments, for error messages.
const (
	namedQueueForms     = "NAME or /jobs/NAME"
	executionQueueForms = "EXECUTION/ROUTE or /queue/EXECUTION/ROUTE"
	subscriberForms     = "TOPIC::observer:ID or TOPIC::@GROUP"
	queueForms          = "NAME, EXECUTION/ROUTE, " + subscriberForms
)

// parseQueue parses any form of queue name that admin.QueueName accepts. forms lists the forms that
// the calling command accepts, for use in error messages.
func parseQueue(arg, forms string) (queueName, error) {
	full, err := admin.QueueName(arg)
	switch {
	case err == nil:
	case strings.HasPrefix(arg, scope.TopicPrefix) && arg != scope.TopicPrefix:
		return queueName{}, protocol.Errorf(protocol.CodeInvalidName, "%.300q is a topic, not a queue: use %s", arg, forms)
	case full == "", strings.HasPrefix(full, scope.QueuePrefix+"/"): // arg lacks the route or the execution
		return queueName{}, protocol.Errorf(protocol.CodeOf(err), "%.300q is not a queue name: use %s", arg, forms)
	default:
		return queueName{}, err
	}
	name, err := scope.Ledger{}.Parse(full)
	return queueName{name, full}, err
}

// parseNamedQueue returns the short name of the named queue that arg refers to.
func parseNamedQueue(arg string) (string, error) {
	q, err := parseQueue(arg, namedQueueForms)
	if err == nil && q.Kind != scope.KindJobs {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "%q is not a named queue: use %s", arg, namedQueueForms)
	}
	return q.Route, err
}

// parseExecutionQueue returns the execution and route of the queue that arg refers to.
func parseExecutionQueue(arg string) (execution, route string, err error) {
	q, err := parseQueue(arg, executionQueueForms)
	if err == nil && q.Kind != scope.KindQueue {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "%q is not a queue of an execution (a pipeline run): use %s", arg, executionQueueForms)
	}
	return q.Execution, q.Route, err
}

// queueArgs name an execution's queue with one argument, EXECUTION/ROUTE, or with two, EXECUTION
// ROUTE.
type queueArgs struct {
	Queue string `arg:"" help:"Queue, as EXECUTION/ROUTE or /queue/EXECUTION/ROUTE. EXECUTION is the id of one run of a pipeline, and ROUTE names a queue within that run. The route may also be a separate argument."`
	Route string `arg:"" optional:"" help:"Name of the queue within the execution (the pipeline run), such as parse or files.parse. Omit it if the first argument includes the route."`
}

// parse returns the queue's execution and route. If the first argument names the whole queue, the
// value parsed as Route is really the command's next argument, such as the payload, and parse
// stores it in *next. next is nil if the command takes no further argument.
func (q *queueArgs) parse(next *string) (execution, route string, err error) {
	if q.Route != "" && !strings.Contains(q.Queue, "/") {
		route, err = scope.Route(q.Queue, q.Route)
		return q.Queue, route, err
	}
	if execution, route, err = parseExecutionQueue(q.Queue); err != nil || q.Route == "" {
		return execution, route, err
	}
	if next == nil || *next != "" {
		return "", "", protocol.Errorf(protocol.CodeInvalidName, "invalid execution id %q: remove the slash, or omit the route argument if the first argument is EXECUTION/ROUTE", q.Queue)
	}
	*next = q.Route
	return execution, route, nil
}

// parseQueueFlag returns the full name of the queue in an optional flag, or "" if the flag is omitted.
func parseQueueFlag(arg string) (string, error) {
	if arg == "" {
		return "", nil
	}
	q, err := parseQueue(arg, queueForms)
	return q.full, err
}

// checkDefinable returns an error that lists the valid forms unless arg names a queue, or a route in all executions.
func checkDefinable(arg string) error {
	_, err := admin.DefinableName(arg)
	if err != nil && !strings.Contains(arg, scope.AllExecutions) {
		_, err = parseQueue(arg, queueForms)
	}
	return err
}
