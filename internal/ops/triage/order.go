package triage

import (
	"cmp"
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// FIFOQueue describes how a FIFO queue assigns its messages to groups.
type FIFOQueue struct {
	Name       string `json:"name"`
	IsSerial   bool   `json:"serial,omitempty"`
	GroupField string `json:"group_field,omitempty"`
}

// FIFOQueuePage lists FIFO queues that have dead letters on remote brokers. The list is complete when Next is empty.
type FIFOQueuePage struct {
	Queues []FIFOQueue `json:"queues,omitempty"`
	Next   string      `json:"next,omitempty"`
}

// CheckOrder returns CONFLICT if selector matches dead letters of one group of q both in the mesh and on a remote
// broker. The two return their dead letters to the queue independently, so a redrive would reorder that group.
func (q FIFOQueue) CheckOrder(ctx context.Context, selector wire.DLQSelector, local, remote Sources) error {
	selector.Queue, selector.Topic, selector.Execution = q.Name, "", ""
	inMesh, err := q.firstFailures(ctx, local, selector)
	if err != nil || len(inMesh) == 0 {
		return err
	}
	onBroker, err := q.firstFailures(ctx, remote, selector)
	var until time.Time // the dead letters before it have one location per group
	for group, at := range onBroker {
		other, isSplit := inMesh[group]
		if other.After(at) {
			at = other
		}
		if isSplit && (until.IsZero() || at.Before(until)) {
			until = at
		}
	}
	if err != nil || until.IsZero() {
		return err
	}
	return protocol.Errorf(protocol.CodeConflict, "the redrive would reorder a FIFO group of %s, whose dead letters are partly in the mesh and partly on its broker; nothing was redriven: redrive that queue with --until %s first, and the rest when those messages have been handled, or redrive one message id at a time", q.Name, until.UTC().Format(time.RFC3339Nano))
}

// firstFailures returns the failure time of the oldest selected dead letter of each group.
func (q FIFOQueue) firstFailures(ctx context.Context, sources Sources, selector wire.DLQSelector) (map[string]time.Time, error) {
	var document filter.Document
	first := make(map[string]time.Time)
	search := wire.DLQSearchRequest{Selector: selector, Limit: MaxPage, Full: q.GroupField != "", Unordered: true}
	for {
		page, err := sources.Search(ctx, search)
		if err != nil {
			return nil, err
		}
		for i := range page.DeadLetters {
			l := &page.DeadLetters[i]
			group := cmp.Or(document.Input(l.Payload).Member(q.GroupField), l.Group)
			if q.IsSerial {
				group = ""
			}
			if at, found := first[group]; !found || l.LastFailure.Before(at) {
				first[group] = l.LastFailure
			}
		}
		if search.After = page.Next; search.After == "" {
			return first, nil
		}
	}
}
