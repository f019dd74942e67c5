package diagnose

import (
	"fmt"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Text formats the report for display, with one line per route, named queue, topic and broker.
func (r *Report) Text() string {
	width := 0
	for i := range r.Lines {
		width = max(width, len(r.Lines[i].name()))
	}
	var b strings.Builder
	for i := range r.Lines {
		fmt.Fprintln(&b, r.Lines[i].text(width))
		for _, text := range r.Lines[i].Unsupported {
			fmt.Fprintln(&b, "unsupported "+oneLine(text))
		}
	}
	for _, name := range r.PausedQueues {
		fmt.Fprintf(&b, "paused  %s  delivers nothing until `waybill queue resume`\n", name)
	}
	for _, q := range r.StalledQueues {
		fmt.Fprintf(&b, "stalled %s  %s since %s: %s. %s\n", q.Queue, q.Cause, q.Since.Format(time.RFC3339), oneLine(q.Detail), q.Remedy)
	}
	for i := range r.Brokers {
		fmt.Fprintln(&b, brokerText(&r.Brokers[i]))
		for _, text := range r.Brokers[i].Warnings {
			fmt.Fprintln(&b, "warning broker "+r.Brokers[i].Name+"  "+oneLine(text))
		}
	}
	return b.String()
}

func brokerText(b *wire.BrokerInfo) string {
	label := fmt.Sprintf("broker %s  %s at %s  %s", b.Name, b.Kind, b.Address, b.State)
	switch {
	case b.UnavailableReason == "":
		return "ok      " + label
	case isActiveAndUnavailable(*b):
		return "FAILED  " + label + "  " + oneLine(b.UnavailableReason)
	}
	return "unavailable " + label + "  " + oneLine(b.UnavailableReason)
}

// name returns the route, /topic/<topic> or /jobs/<named queue>.
func (l *Line) name() string {
	if l.Topic != "" {
		return "/topic/" + l.Topic
	}
	if l.NamedQueue != "" {
		return scope.JobsQueue(l.NamedQueue)
	}
	return l.Route
}

func (l *Line) text(width int) string {
	label := fmt.Sprintf("%-*s  %s", width, l.name(), l.coverage())
	if !l.OK {
		return fmt.Sprintf("FAILED  %s  %s", label, oneLine(l.Error.Error()))
	}
	return fmt.Sprintf("ok      %s  publish %.1f ms, consume %.1f ms", label, l.PublishMs, l.ConsumeMs)
}

// coverage describes the queues, shards and brokers that the line covers.
func (l *Line) coverage() string {
	text := fmt.Sprintf("%d %s on %d %s", l.Queues, plural(l.Queues, "queue"), len(l.Shards), plural(len(l.Shards), "shard"))
	if len(l.On) > 0 {
		text += ", on " + strings.Join(l.On, ", ")
	}
	return text
}

func plural(n int, noun string) string {
	if n == 1 {
		return noun
	}
	return noun + "s"
}

func oneLine(s string) string { return strings.Join(strings.Fields(s), " ") }
