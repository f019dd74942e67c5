package cli

import (
	"cmp"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// dlqSelector holds the arguments and flags with which the dlq commands select dead letters.
type dlqSelector struct {
	Targets []string `arg:"" optional:"" name:"queue-or-id" help:"Dead letters to select: any number of message ids, and at most one of a queue name printed by queue ls, an execution id (all queues of that pipeline run), EXECUTION/ROUTE (one of them), a job queue's name, or a topic (the queues of all its subscribers)."`

	Execution string   `help:"Select the dead letters of this execution (one run of a pipeline, with its own queues)." placeholder:"ID"`
	Cause     string   `help:"Select the dead letters with this cause, as listed by dlq causes." placeholder:"ID"`
	Error     string   `help:"Select the dead letters whose error contains this text, ignoring case." placeholder:"TEXT"`
	Search    string   `help:"Select the dead letters whose payload or a header value contains this text. A JSON payload also matches in its indented form." placeholder:"TEXT"`
	Label     []string `sep:"none" help:"Select the dead letters that have this label. Repeat it to require several." placeholder:"NAME=VALUE"`
	Task      string   `help:"Select the dead letters that this task has redriven and that have failed again." placeholder:"ID"`
	Since     string   `help:"Select the dead letters that last failed within this duration, such as 2h, or at or after this RFC 3339 time." placeholder:"DURATION|TIME"`
	Until     string   `help:"Select the dead letters that last failed more than this duration ago, or before this RFC 3339 time." placeholder:"DURATION|TIME"`
	Filter    string   `help:"Select the dead letters that match this filter on input (the payload) and metadata.headers: a file name, inline JSON, or - for stdin." placeholder:"F"`
}

// hasConditions reports whether s has a flag that selects dead letters by more than their queue.
func (s *dlqSelector) hasConditions() bool {
	return s.Cause+s.Error+s.Search+s.Task+s.Since+s.Until+s.Filter != "" || len(s.Label) > 0
}

// emptyResult returns the text for a listing without dead letters. If a condition was set, the text
// must not suggest that the queues have none, because the condition may be mistyped.
func (s *dlqSelector) emptyResult(a *app) string {
	if !s.hasConditions() {
		return "no dead letters"
	}
	return "no dead letters match the selector; list all causes with " + a.command("dlq causes")
}

// suggestCauseFlag adds a remedy to the NOT_FOUND error for an argument that has the form of a cause id.
func suggestCauseFlag(err error, argument string) error {
	if protocol.CodeOf(err) != protocol.CodeNotFound || argument == "" {
		return err
	}
	if _, invalid := triage.Compile(wire.DLQSelector{Cause: argument}); invalid != nil {
		return err
	}
	return protocol.Errorf(protocol.CodeNotFound, "unknown execution, queue or topic %q: to select a cause, use --cause %s", argument, argument)
}

// resolve returns the validated selector. A name must refer to exactly one queue, topic or execution.
// Without arguments and flags, the selector matches every dead letter.
func (s *dlqSelector) resolve(a *app) (wire.DLQSelector, error) {
	labels, labelErr := protocol.LabelsOf(s.Label)
	selector := wire.DLQSelector{Cause: s.Cause, Error: s.Error, Search: s.Search, Labels: labels, Task: s.Task}
	var name string
	for _, target := range s.Targets {
		id, err := uuid.Parse(target)
		switch {
		case err == nil:
			selector.MessageIDs = append(selector.MessageIDs, id.String())
		case target == "":
			return selector, protocol.Errorf(protocol.CodeInvalidArgs, "an argument is empty: provide a queue or message id, or omit it")
		case name != "":
			return selector, protocol.Errorf(protocol.CodeInvalidArgs, "neither %q nor %q is a message id: name at most one queue, topic or execution", name, target)
		default:
			name = target
		}
	}
	var sinceErr, untilErr, filterErr error
	now := time.Now()
	selector.Since, sinceErr = parseTimeFlag("--since", s.Since, now)
	selector.Until, untilErr = parseTimeFlag("--until", s.Until, now)
	if s.Filter != "" {
		selector.Filter, filterErr = jsonArg(a, "--filter", s.Filter, protocol.CodeInvalidFilter)
		if filterErr == nil && len(selector.Filter) == 0 {
			filterErr = protocol.Errorf(protocol.CodeInvalidFilter, "--filter %s is empty: provide a filter or omit the flag", s.Filter)
		}
	}
	_, err := admin.ResolveSelector(selector)
	if err := cmp.Or(labelErr, sinceErr, untilErr, filterErr, err); err != nil {
		return selector, err
	}
	sources, err := resolveSources(a, name, s.Execution)
	switch {
	case err != nil:
		return selector, suggestCauseFlag(err, name)
	case len(sources) > 1:
		return selector, protocol.Errorf(protocol.CodeInvalidArgs, "%q is ambiguous: use %s", name, explicitForms(sources))
	case len(sources) == 1:
		selector.Queue, selector.Topic, selector.Execution = sources[0].Queue, sources[0].Topic, sources[0].Execution
	}
	return selector, nil
}
