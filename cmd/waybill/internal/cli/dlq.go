package cli

import (
	"context"
	"encoding/base64"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/blobref"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type dlqCmd struct {
	Ls      dlqLsCmd      `cmd:"" help:"List dead letters, oldest first."`
	Causes  dlqCausesCmd  `cmd:"" help:"Group dead letters by cause, most frequent first."`
	Export  dlqExportCmd  `cmd:"" help:"Write dead letters with their payloads as JSON Lines."`
	Show    dlqShowCmd    `cmd:"" help:"Show a dead letter's headers, error and payload."`
	Redrive dlqRedriveCmd `cmd:"" help:"Return dead letters to their queues."`
	Discard dlqDiscardCmd `cmd:"" help:"Delete dead letters permanently."`
	Edit    dlqEditCmd    `cmd:"" help:"Change the payload of a dead letter."`
}

type dlqLsCmd struct {
	dlqSelector

	Limit  int `default:"50" help:"Maximum number of messages to list; 0 lists all. Default 50."`
	Offset int `help:"Number of dead letters to skip."`

	watchFlags
}

func (c *dlqLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *dlqLsCmd) list(a *app) error {
	if err := checkLimit(c.Limit); err != nil {
		return err
	}
	page, err := c.fetch(a)
	if err != nil {
		return err
	}
	return a.show(page, func() { c.report(a, &page) })
}

// fetch searches only if necessary, because only a plain listing accepts a name with several sources.
func (c *dlqLsCmd) fetch(a *app) (wire.DLQPage, error) {
	if c.hasConditions() || len(c.Targets) > 1 {
		return c.search(a)
	}
	name := strings.Join(c.Targets, "")
	sources, err := resolveSources(a, name, c.Execution)
	if err != nil && uuid.Validate(name) == nil { // an execution or queue of that name takes precedence
		if page, searchErr := c.search(a); searchErr == nil && page.Total > 0 {
			return page, nil
		}
	}
	if err != nil {
		return wire.DLQPage{}, suggestCauseFlag(err, name)
	}
	page, err := longRequest(a, admin.DeadLetters, admin.DeadLetterQuery{Sources: sources, Offset: c.Offset, Limit: c.Limit})
	if err == nil && page.Total == 0 && len(page.UnavailableBrokers) == 0 {
		err = checkExists(a, sources)
	}
	return page, err
}

func (c *dlqLsCmd) search(a *app) (wire.DLQPage, error) {
	selector, err := c.resolve(a)
	if err != nil {
		return wire.DLQPage{}, err
	}
	return withAdmin(a, longTimeout, func(ctx context.Context, nc *nats.Conn) (wire.DLQPage, error) {
		return admin.SelectedDeadLetters(ctx, nc, selector, c.Offset, c.Limit)
	})
}

// resolveSources returns the queues, topics or executions that the argument name or the --execution
// flag refers to. If both are empty it returns nil, which a listing treats as all queues.
func resolveSources(a *app, name, execution string) ([]admin.Source, error) {
	switch {
	case name != "" && execution != "":
		return nil, errExecutionConflict
	case execution != "":
		return []admin.Source{{Execution: execution}}, scope.CheckExecution(execution)
	case name == "":
		return nil, nil
	case (strings.Contains(name, "/") || strings.Contains(name, "::")) && !strings.HasPrefix(name, scope.TopicPrefix):
		q, err := parseQueue(name, "/topic/TOPIC, "+queueForms)
		return []admin.Source{{Queue: q.full}}, err
	}
	return request(a, admin.Resolve, name)
}

var errExecutionConflict = protocol.Errorf(protocol.CodeInvalidArgs, "--execution cannot be combined with a queue, a message id or --all")

// checkExists returns NOT_FOUND with suggestions if none of the sources exists.
func checkExists(a *app, sources []admin.Source) error {
	if len(sources) == 0 {
		return nil
	}
	_, err := withAdmin(a, requestTimeout, func(ctx context.Context, nc *nats.Conn) (struct{}, error) {
		return struct{}{}, admin.CheckExists(ctx, nc, sources...)
	})
	return err
}

// printUnavailableBrokers prints the brokers that could not be queried.
func printUnavailableBrokers(a *app, unavailable []string) {
	for _, reason := range unavailable {
		a.printf("not checked: %s", printable(reason))
	}
}

func (c *dlqLsCmd) report(a *app, page *wire.DLQPage) {
	defer printUnavailableBrokers(a, page.UnavailableBrokers)
	if len(page.DeadLetters) == 0 {
		switch {
		case page.Total > 0:
			a.printf("no dead letters after the first %v", count(page.Total))
		case len(page.UnavailableBrokers) == 0:
			a.printf("%s", c.emptyResult(a))
		}
		return
	}
	g := newGrid("ID", "QUEUE", "ATTEMPTS", "REASON", "LAST FAILURE", "ERROR")
	for _, l := range page.DeadLetters {
		g.row(l.MessageID, l.Queue, l.Attempts, markSkipped(string(l.Reason), l.Skipped), ago(l.LastFailure), abbreviate(l.Error, 60))
	}
	g.write(a.stdout)
	if shown := int64(c.Offset + len(page.DeadLetters)); shown < page.Total {
		a.hintf("showing %v of %v; next page: --offset %d", count(shown), count(page.Total), shown)
	}
	a.hintf("inspect: %s; redrive: %s", a.command("dlq show ID"), a.command("dlq redrive ID"))
}

type dlqShowCmd struct {
	ID string `arg:"" help:"Message id."`
}

func (c *dlqShowCmd) Run(a *app) error {
	deadLetter, err := call(a, wire.OpDLQShow, wire.DLQShowRequest{MessageID: c.ID})
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return protocol.Errorf(protocol.CodeNotFound, "no dead letter with id %s\n  next: list dead letters with %s", c.ID, a.command("dlq ls"))
	}
	if err != nil {
		return err
	}
	return a.show(deadLetter, func() { printDeadLetter(a, &deadLetter) })
}

func printDeadLetter(a *app, l *protocol.DeadLetter) {
	a.printField("id", l.MessageID)
	a.printField("queue", l.Queue)
	a.printField("function", l.Function)
	a.printField("labels", describeLabels(l.Labels))
	a.printField("subscription", l.Source)
	if l.ParentID != "" {
		a.printField("parent", l.ParentID+" ("+l.ParentRoute+")")
	}
	a.printField("reason", string(l.Reason))
	if l.Skipped {
		a.printField("skipped", "its execution has continued without it, so it cannot be redriven")
	}
	a.printField("attempts", count(l.Attempts).String())
	a.printField("redriven", count(l.Generation).String())
	a.printField("published", l.PublishedAt.Format(time.RFC3339Nano))
	a.printField("first failure", l.FirstFailure.Format(time.RFC3339Nano))
	a.printField("last failure", l.LastFailure.Format(time.RFC3339Nano))
	a.printField("size", byteSize(int64(l.SizeBytes)))
	a.printField("cause", l.Cause)
	a.printField("trace", l.TraceID)
	if blob, ok := blobref.Parse(l.Payload); ok {
		a.printField("blob", describeBlob(blob))
	}
	printHeaders(a, l.Headers)
	a.printf("error\n%s", indented(printable(l.Error)))
	if l.Stack != "" {
		a.printf("stack\n%s", indented(printable(l.Stack)))
	}
	if l.Truncated {
		a.printf("payload (first %s)", byteSize(int64(len(l.Payload))))
	} else {
		a.printf("payload")
	}
	a.printf("%s", indented(payloadText(l.Payload)))
	if l.Edits > 0 {
		a.printf("original payload (before %s)\n%s", plural(int64(l.Edits), "edit", "edits"), indented(payloadText(l.OriginalPayload)))
	}
}

func printHeaders(a *app, headers map[string][]string) {
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		a.printField("header", name+": "+strings.Join(headers[name], ", "))
	}
}

func indented(s string) string {
	return "  " + strings.ReplaceAll(strings.TrimRight(s, "\n"), "\n", "\n  ")
}

// payloadText formats a payload for display, using base64 if it is not valid UTF-8.
func payloadText(b []byte) string {
	switch {
	case len(b) == 0:
		return "(empty)"
	case utf8.Valid(b):
		return printable(string(b))
	default:
		return "(binary, base64) " + base64.StdEncoding.EncodeToString(b)
	}
}

// target holds the arguments that select the messages of a bulk operation.
type target struct {
	What string `arg:"" optional:"" name:"queue-or-id" help:"Messages to select: a message id, a queue name printed by queue ls, an execution id (all queues of that pipeline run), EXECUTION/ROUTE (one of them), a job queue's name, or a topic (the queues of all its subscribers)."`
	All  bool   `help:"Select the messages of all queues."`

	Execution string `help:"Select the messages of this execution (one run of a pipeline, with its own queues)." placeholder:"ID"`
}

// selection is a target whose names have been resolved.
type selection admin.Selection

func (t *target) resolve(a *app) (selection, error) {
	switch {
	case t.Execution != "" && (t.All || t.What != ""):
		return selection{}, errExecutionConflict
	case t.All && t.What != "":
		return selection{}, protocol.Errorf(protocol.CodeInvalidArgs, "%q cannot be combined with --all", t.What)
	case t.All:
		return selection{All: true}, nil
	case t.What == "" && t.Execution == "":
		return selection{}, protocol.Errorf(protocol.CodeInvalidArgs, "no messages selected: specify EXECUTION/ROUTE, a named queue, a topic, a message id, or --all")
	}
	if id, err := uuid.Parse(t.What); err == nil {
		return selection{MessageID: id.String()}, nil
	}
	sources, err := resolveSources(a, t.What, t.Execution)
	if len(sources) > 1 && slices.Contains(sources, admin.Source{Execution: t.What}) {
		return selection{}, protocol.Errorf(protocol.CodeInvalidArgs,
			"%q is ambiguous and nothing was changed: use %s", t.What, explicitForms(sources))
	}
	return selection{Sources: sources}, err
}

// explicitForms returns the command-line arguments that select each of the sources unambiguously,
// joined by "or".
func explicitForms(sources []admin.Source) string {
	var forms []string
	for _, s := range sources {
		switch {
		case s.Execution != "":
			forms = append(forms, "--execution "+s.Execution)
		case s.Topic != "":
			forms = append(forms, scope.TopicPrefix+s.Topic)
		default:
			forms = append(forms, s.Queue)
		}
	}
	return strings.Join(forms, " or ")
}

// selectors returns one selector for each source, or a single one if the selection has no sources.
func (c *selection) selectors() []wire.DLQSelector {
	if c.MessageID != "" {
		return []wire.DLQSelector{{MessageIDs: []string{c.MessageID}}}
	}
	selectors := make([]wire.DLQSelector, max(1, len(c.Sources)))
	for i, s := range c.Sources {
		selectors[i] = wire.DLQSelector{Queue: s.Queue, Topic: s.Topic, Execution: s.Execution}
	}
	return selectors
}

// deletion returns the confirmation for applying action to the selected messages.
func (c *selection) deletion(a *app, action string, pin func() (int64, error), counter func(context.Context) (int64, error)) deletion {
	return deletion{action: c.describe(action), pin: pin, count: counter, check: func() error { return checkExists(a, c.Sources) }}
}

// describe returns text followed by a description of the selection, such as "no dead letters in all
// queues".
func (c *selection) describe(text string) string {
	if c.MessageID != "" {
		return text + " with message id " + c.MessageID
	}
	if c.All {
		return text + " in all queues"
	}
	var of []string
	for _, s := range c.Sources {
		switch {
		case s.Execution != "":
			of = append(of, "in execution "+s.Execution)
		case s.Topic != "":
			of = append(of, "for subscribers of topic "+s.Topic)
		default:
			of = append(of, "in "+s.Queue)
		}
	}
	return strings.TrimSpace(text + " " + strings.Join(of, ", or "))
}

// messageKind holds the differences between bulk operations on delayed messages and on dead letters.
type messageKind struct {
	none     string // the text for an empty selection
	listing  string // the command that lists the messages
	quantity func(n int64) string
	count    func(*app, []admin.Source) (int64, error)
}

var deadLetterKind = messageKind{
	none: "no dead letters", listing: "dlq ls", quantity: deadLetterCount,
	count: func(a *app, sources []admin.Source) (int64, error) {
		page, err := request(a, admin.DeadLetters, admin.DeadLetterQuery{Sources: sources, Limit: 1})
		return page.Total, err
	},
}

// apply sends the operation with the given subject for the selected messages and prints their number. A message id
// that matches nothing is an error, but an existing queue, topic or execution without messages is not.
func (c *selection) apply(a *app, kind messageKind, subject, done string) error {
	c.Actor = actorName()
	var reply wire.DLQOpReply
	err := a.withProgress(done, c.counter(a, kind), func() (err error) {
		reply, err = requestWithin(a, changeTimeout(c.MessageID != ""), admin.Selection(*c).Apply, subject)
		return err
	})
	if err == nil && reply.Count == 0 {
		err = checkExists(a, c.Sources)
	}
	if err != nil {
		return err
	}
	none, next := c.describe(kind.none), a.command(kind.listing)
	if reply.Count+reply.Refused == 0 && c.MessageID != "" {
		return protocol.Errorf(protocol.CodeNotFound, "%s\n  next: list them with %s", none, next)
	}
	return a.show(reply, func() {
		printApplied(a, kind, done, reply)
		if reply.Count == 0 {
			a.hintf("%s; see %s", none, next)
		}
	})
}

// counter returns a function that counts the selected messages, or nil if a single message is selected.
func (c *selection) counter(a *app, kind messageKind) func(context.Context) (int64, error) {
	if c.MessageID != "" {
		return nil
	}
	return func(context.Context) (int64, error) { return kind.count(a, c.Sources) }
}
