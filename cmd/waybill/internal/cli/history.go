package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

type historyCmd struct {
	ID      string        `arg:"" help:"Message id."`
	MaxWait time.Duration `default:"60s" help:"Maximum time to search the stored logs for the message. Default 60s." placeholder:"TIME"`
}

func (c *historyCmd) Run(a *app) error {
	return requestAndShow(a, c.MaxWait, admin.History, c.ID, printHistory)
}

// printHistory prints a message's events in chronological order for each queue.
func printHistory(a *app, s *admin.MessageHistory) {
	a.printf("message %s", s.MessageID)
	for i := range s.Queues {
		l := &s.Queues[i]
		a.printf("%s", l.Queue)
		for _, line := range historyLines(l) {
			at := "now"
			if !line.at.IsZero() {
				at = line.at.Local().Format(typed.MilliTimeLayout)
			}
			a.printf("  %-23s  %s", at, printable(line.text))
		}
	}
	for _, one := range s.Filtered {
		a.printf("%s\n  %-23s  %s", one.Queue, "at publish time", printable(fmt.Sprintf(
			"excluded by the filter of %s (%s): %s", one.Worker, one.WorkerID, abbreviate(string(one.Filters), 200))))
	}
	printUnavailableBrokers(a, s.UnavailableBrokers)
	if len(s.UncheckedQueues) > 0 {
		a.hintf("the message may also be inside a remote broker, which cannot be searched: %s", strings.Join(s.UncheckedQueues, ", "))
	}
	if len(s.Unchecked) > 0 {
		a.hintf("the history may be incomplete: failed to read the logs of %s", strings.Join(s.Unchecked, ", "))
	}
}

// historyLine is one line of a message's history. The line for the current state has a zero time.
type historyLine struct {
	at   time.Time
	text string
}

func historyLines(l *admin.QueueHistory) []historyLine {
	published := "published" + byActor(l.Publisher)
	// After an edit, SizeBytes is not the size that was published.
	if !slices.ContainsFunc(l.Events, func(e wire.HistoryEvent) bool { return e.Kind == wire.EventEdited }) {
		published += ", " + byteSize(int64(l.SizeBytes))
	}
	if l.Group != "" {
		published += ", group " + l.Group
	}
	if l.UniqueKey != "" {
		published += ", unique key " + l.UniqueKey
	}
	if !l.ExpiresAt.IsZero() {
		published += ", must start by " + l.ExpiresAt.Local().Format(typed.MilliTimeLayout)
	}
	if l.Traceparent != "" {
		published += ", traceparent " + l.Traceparent
	}
	all := []historyLine{{l.PublishedAt, published}}
	if l.OmittedEvents > 0 {
		all = append(all, historyLine{l.PublishedAt, fmt.Sprintf("%s omitted; only the last %d are kept", plural(int64(l.OmittedEvents), "event", "events"), len(l.Events))})
	}
	for i := range l.Events {
		e := &l.Events[i]
		all = append(all, historyLine{e.At, describeEvent(e)})
	}
	return append(all, finalLine(l))
}

func describeEvent(e *wire.HistoryEvent) string {
	switch e.Kind {
	case wire.EventAttempt:
		return describeAttempt(e)
	case wire.EventRedriven:
		return "redriven" + byActor(e.Actor) + traceSuffix(e)
	case wire.EventEdited:
		return "payload edited" + byActor(e.Actor)
	case wire.EventReleased:
		return "released early" + byActor(e.Actor)
	case wire.EventCancelled:
		return "cancelled" + byActor(e.Actor)
	case wire.EventReplaced:
		return "replaced by " + e.ReplacedBy
	case wire.EventExpired:
		return "expired before its first attempt"
	case wire.EventDeadLettered:
		return "dead-lettered (" + string(e.Reason) + ")"
	case wire.EventDiverted:
		return "dead-lettered: " + abbreviate(e.Error, 200)
	default:
		return e.Kind
	}
}

func describeAttempt(e *wire.HistoryEvent) string {
	text := fmt.Sprintf("attempt %d", e.Attempt)
	if e.Generation > 0 {
		text += fmt.Sprintf(" after redrive %d", e.Generation)
	}
	text += ": " + string(e.Outcome)
	if e.TookMs > 0 {
		text += " after " + milliseconds(e.TookMs)
	}
	if e.Worker != "" {
		text += fmt.Sprintf(" at %s (%s)", e.Worker, e.WorkerID)
	}
	if e.Error != "" {
		text += ": " + abbreviate(e.Error, 200)
	}
	if !e.Due.IsZero() {
		text += "; next attempt due at " + e.Due.Local().Format("15:04:05.000")
	}
	return text + traceSuffix(e)
}

func byActor(name string) string {
	if name == "" {
		return ""
	}
	return " by " + name
}

func traceSuffix(e *wire.HistoryEvent) string {
	if e.TraceID == "" {
		return ""
	}
	return fmt.Sprintf(" [trace %s span %s]", e.TraceID, e.SpanID)
}

// finalLine returns the line that describes the message's final or current state.
func finalLine(l *admin.QueueHistory) historyLine {
	switch {
	case l.FinalState != "":
		return historyLine{l.EndedAt, describeEnd(l)}
	case l.State == wire.StateEnded && l.Dest != "":
		return historyLine{l.EndedAt, fmt.Sprintf("handed over to %s; later events are no longer in the logs", l.Dest)}
	case l.State == wire.StateEnded && l.EndedAt.IsZero():
		return historyLine{text: "ended; the final state is still being recorded"}
	case l.State == wire.StateEnded:
		return historyLine{l.EndedAt, "ended"}
	}
	text := describeState(l)
	if l.BrokerQueue != "" {
		text += ", in " + l.BrokerQueue
	}
	return historyLine{text: text}
}

// describeEnd describes the message's final state and the worker that settled it.
func describeEnd(l *admin.QueueHistory) string {
	text := l.FinalState
	if l.Worker != "" || l.WorkerID != "" {
		text += fmt.Sprintf(" at %s (%s), attempt %d", l.Worker, l.WorkerID, l.Attempt)
	}
	if l.TookMs > 0 {
		text += " after " + milliseconds(l.TookMs)
	}
	return text
}

func describeState(l *admin.QueueHistory) string {
	switch l.State {
	case wire.StateInHandover:
		return "in handover to " + l.Dest
	case wire.StateDelayed:
		return fmt.Sprintf("delayed for attempt %d until %s", l.Attempt, l.Due.Local().Format(typed.MilliTimeLayout))
	case wire.StateAwaitingKey:
		return "waiting for the running message that it replaces"
	case wire.StateDead:
		if l.Skipped {
			return fmt.Sprintf("skipped dead letter (%s), which cannot be redriven: %s", l.Reason, abbreviate(l.Error, 200))
		}
		return fmt.Sprintf("dead letter (%s): %s", l.Reason, abbreviate(l.Error, 200))
	}
	text := strings.ReplaceAll(l.State, "_", " ")
	if l.Entry == nil {
		return text
	}
	if l.Entry.Worker != "" {
		text += fmt.Sprintf(" at %s (%s), attempt %d, since %s", l.Entry.Worker, l.Entry.WorkerID, l.Attempt, ago(l.Entry.Since))
	} else {
		text += fmt.Sprintf(" for attempt %d; %s", l.Attempt, plural(int64(l.Entry.Consumers), "consumer", "consumers"))
	}
	if !l.Entry.Due.IsZero() {
		text += ", until " + l.Entry.Due.Local().Format("15:04:05.000")
	}
	if l.Entry.Requeued > 0 {
		text += fmt.Sprintf(", requeued %s", plural(int64(l.Entry.Requeued), "time", "times"))
	}
	return text
}
