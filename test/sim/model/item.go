package model

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Pipeline is the history of an execution that a start request created.
type Pipeline struct {
	Execution string
	Start     Interval      // from the first start request to the first confirmation
	Deadline  time.Duration // 0 for none
	HasEndJob bool
	// Budgets holds the max_failed of each queue, by its full name.
	Budgets map[string]int

	// Items holds the input, the final stage, and the messages that handlers have sent, in the order of sending.
	Items []*Item
	// Output is the item whose result is the result of the pipeline, or nil.
	Output *Item
	// Reports holds the replies to status requests that included the result.
	Reports []Report
	// Signals holds the requests that have sent signals.
	Signals []Signal
}

// Report is a status of a Pipeline.
type Report struct {
	Interval

	Status protocol.ExecutionStatus
}

// Item is a message of a Pipeline. Its ID comes from its first delivery or, if a handler published it, from the receipt.
type Item struct {
	Message

	Sender  *Item  // whose handler sent it; nil for the input and the final stage
	Join    *Item  // the held message of its nearest join, or nil
	Result  string // identifies the route and output of its handler; empty if there is no output
	OnceKey string
	Expiry  time.Time // the earliest time at which it can expire; zero for never

	Wait *Wait // set if it is held for a signal; its join then has no other member

	IsHeld, IsFinal bool
	Reads           []Read // one for each delivery of a held message
}

// Read is a handler's attempt to read the results of its join.
type Read struct {
	Interval

	Results []string
	Skipped int
	Signal  string
	Err     error
}

// isWithin reports whether m belongs to a join at any depth. A nil join stands for the whole pipeline.
func (m *Item) isWithin(join *Item) bool {
	return m.Join == join || m.Join != nil && m.Join.isWithin(join)
}

func (m *Item) wasDelivered() bool { return len(m.Runs) > 0 || len(m.Reads) > 0 }

func (m *Item) isAcknowledgedBy(t time.Time) bool {
	return slices.ContainsFunc(m.Runs, func(r *Run) bool { return isAcknowledged(r) && !r.End.After(t) })
}

// certainty is what a history proves about a fact. The conjunction of two facts is their minimum.
type certainty int

const (
	no certainty = iota
	maybe
	yes
)

// pipelineHistory derives the fate of each item of a pipeline from the observations of its handlers.
type pipelineHistory struct {
	*History
	*Pipeline
}

var endOfTime = Since(time.Time{}).End

// wasStored returns whether the mesh has stored m.
func (p pipelineHistory) wasStored(m *Item) certainty {
	switch {
	case m.wasDelivered(), m.ID != "":
		return yes
	case slices.ContainsFunc(p.rivals(m), (*Item).wasDelivered):
		return no
	case m.Source == Handler:
		return maybe
	case m.OnceKey != "":
		return min(maybe, p.wasSent(m))
	}
	return p.wasSent(m)
}

// wasSent returns whether the mesh has accepted the start request or the acknowledgment of m's sender.
func (p pipelineHistory) wasSent(m *Item) certainty {
	if m.Sender == nil {
		return yes
	}
	return p.wasAccepted(m.Sender)
}

// rivals returns the other items with the once key of m.
func (p pipelineHistory) rivals(m *Item) []*Item {
	return p.filter(func(other *Item) bool {
		return other != m && m.OnceKey != "" && other.OnceKey == m.OnceKey && other.Queue == m.Queue
	})
}

func (p pipelineHistory) filter(match func(*Item) bool) []*Item {
	return slices.DeleteFunc(slices.Clone(p.Items), func(m *Item) bool { return !match(m) })
}

// wasAccepted returns whether the mesh has accepted an acknowledgment of m. If a removal can have overtaken the
// acknowledgment, the first of its effects that was observed decides, and the rules then require the others.
func (p pipelineHistory) wasAccepted(m *Item) certainty {
	isFollowUp := func(f *Item) bool { return f.Sender == m && f.Source == FollowUp && f.wasDelivered() }
	switch {
	case !m.isAcknowledgedBy(endOfTime):
		return no
	case !p.mayBeDropped(m, endOfTime), slices.ContainsFunc(p.Items, isFollowUp):
		return yes
	case m.Result == "" || m.Join == nil:
		return maybe
	}
	for _, r := range m.Join.Reads {
		if slices.Contains(r.Results, m.Result) {
			return yes
		} else if r.Err == nil {
			return no
		}
	}
	return maybe
}

// mayBeDropped reports whether m can have expired, or been cancelled or purged, by the time t.
func (p pipelineHistory) mayBeDropped(m *Item, t time.Time) bool {
	i := Interval{m.Publish.Start, t}
	return !m.Expiry.IsZero() && !m.Expiry.After(t) || p.Occurred(Purge, i, m.Queue, m.Execution) || p.Occurred(Cancel, i, m.ID)
}

// mayHaveFailed reports whether m can have been a failed item at any time until t.
func (p pipelineHistory) mayHaveFailed(m *Item, t time.Time) bool {
	return p.wasStored(m) != no && (p.diedBy(m, 0, t) || p.wasAccepted(m) != yes && p.mayBeDropped(m, t))
}

// mayRemainFailed reports whether m can have failed by the time t without being redriven afterwards.
func (p pipelineHistory) mayRemainFailed(m *Item, t time.Time) bool {
	if len(m.Runs) > 0 && p.diedBy(m, slices.MaxFunc(m.Runs, compareAttempts).Generation, t) {
		return true
	}
	return p.wasAccepted(m) != yes && p.mayBeDropped(m, t)
}

func (p pipelineHistory) diedBy(m *Item, generation int, t time.Time) bool {
	return slices.ContainsFunc(m.Runs, func(r *Run) bool { return r.Generation == generation && p.isFatal(r) && !r.End.After(t) })
}

// mayBeSkippedByOperator reports whether a skip request can have covered m by the time t.
func (p pipelineHistory) mayBeSkippedByOperator(m *Item, t time.Time) bool {
	return slices.ContainsFunc(p.Events, func(e *Event) bool {
		return e.Kind == Skip && (e.Target == m.Execution || e.Target == m.ID) && !e.Start.After(t) && p.mayRemainFailed(m, e.End)
	})
}

// mayBeCancelled reports whether the pipeline can have been cancelled by the time t.
func (p pipelineHistory) mayBeCancelled(t time.Time) bool {
	return p.Occurred(CancelExecution, until(t), p.Execution) || p.mayBeOverdue(t)
}

func (p pipelineHistory) mayBeOverdue(t time.Time) bool {
	return p.Deadline > 0 && !t.Before(p.Start.Start.Add(p.Deadline))
}

// predecessors returns the items that precede m in its FIFO group.
func (p pipelineHistory) predecessors(m *Item) []*Item {
	return p.filter(func(other *Item) bool {
		return m.Group != "" && other.Group == m.Group && slices.Index(p.Items, other) < slices.Index(p.Items, m)
	})
}
