package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// ResolveSelector validates a selector whose queue and topic are in any form that an operator may
// type, and returns it with the names that the services expect. See QueueName.
func ResolveSelector(s wire.DLQSelector) (wire.DLQSelector, error) {
	var queueErr, topicErr error
	if s.Queue != "" {
		s.Queue, queueErr = QueueName(s.Queue)
	}
	if s.Topic != "" {
		s.Topic, topicErr = scope.Topic(s.Topic)
	}
	_, err := triage.Compile(s)
	s.MessageIDs = slices.Clone(s.MessageIDs)
	for i, text := range s.MessageIDs {
		if id, queue, hasQueue := strings.Cut(text, triage.QueueSeparator); hasQueue && err == nil {
			queue, err = QueueName(queue)
			s.MessageIDs[i] = id + triage.QueueSeparator + queue
		}
	}
	return s, cmp.Or(queueErr, topicErr, err)
}

// SourceOf returns the queue, topic or execution that a selector is limited to.
func SourceOf(s wire.DLQSelector) Source {
	return Source{Queue: s.Queue, Topic: s.Topic, Execution: s.Execution}
}

// DeadLetterCauses groups all dead letters that match a selector by cause. If the selector has an
// error text, a search text or a filter, the services read the dead letters in several requests.
func DeadLetterCauses(ctx context.Context, nc *nats.Conn, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
	reply, err := triage.CollectCauses(ctx, q, func(ctx context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
		return requestPage(ctx, nc, wire.OpDLQCauses, q)
	})
	if err == nil && reply.Total == 0 && len(reply.UnavailableBrokers) == 0 {
		err = CheckExists(ctx, nc, SourceOf(q.Selector))
	}
	return reply, err
}

// SearchDeadLetters returns one page of the dead letters that match a selector, oldest first. The page
// may be empty although more dead letters match; the search is complete when its Next is empty.
func SearchDeadLetters(ctx context.Context, nc *nats.Conn, q wire.DLQSearchRequest) (wire.DLQSearchPage, error) {
	page, err := requestPage(ctx, nc, wire.OpDLQSearch, q)
	if err == nil && q.After+page.Next == "" && len(page.DeadLetters)+len(page.UnavailableBrokers) == 0 {
		err = CheckExists(ctx, nc, SourceOf(q.Selector))
	}
	return page, err
}

// SelectedDeadLetters is like DeadLetters for the dead letters that match a selector. It skips offset
// of them and returns at most limit, or all if limit is 0.
func SelectedDeadLetters(ctx context.Context, nc *nats.Conn, selector wire.DLQSelector, offset, limit int) (wire.DLQPage, error) {
	all := wire.DLQPage{DeadLetters: []protocol.DeadLetter{}}
	for q := (wire.DLQSearchRequest{Selector: selector}); ; {
		skip := max(offset-int(all.Total), 0)
		q.Limit = min(min(skip, MaxPage)+nextPageSize(limit, len(all.DeadLetters)), MaxPage)
		page, err := SearchDeadLetters(ctx, nc, q)
		if err != nil {
			return all, err
		}
		all.DeadLetters = append(all.DeadLetters, page.DeadLetters[min(skip, len(page.DeadLetters)):]...)
		all.Total += int64(len(page.DeadLetters))
		all.UnavailableBrokers = appendUnique(all.UnavailableBrokers, page.UnavailableBrokers)
		if q.After = page.Next; q.After == "" {
			return all, nil
		}
		if limit > 0 && len(all.DeadLetters) >= limit {
			counted, err := DeadLetterCauses(ctx, nc, wire.DLQCausesRequest{Selector: selector, Limit: 1})
			all.Total, all.UnavailableBrokers = max(all.Total, counted.Total), appendUnique(all.UnavailableBrokers, counted.UnavailableBrokers)
			return all, err
		}
	}
}

// StartTask starts a task of the kind wire.TaskRedrive or wire.TaskDiscard. It starts none
// and returns NOT_FOUND for an unknown queue, topic or execution, and
// UNAVAILABLE if the matching dead letters cannot be counted.
func StartTask(ctx context.Context, nc *nats.Conn, kind string, q wire.TaskStartRequest) (wire.Task, error) {
	subject, known := map[string]string{wire.TaskRedrive: wire.OpTaskRedrive.Subject, wire.TaskDiscard: wire.OpTaskDiscard.Subject}[kind]
	if !known {
		return wire.Task{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid task kind %.64q: must be %s or %s", kind, wire.TaskRedrive, wire.TaskDiscard)
	}
	if err := CheckExists(ctx, nc, SourceOf(q.Selector)); err != nil {
		return wire.Task{}, err
	}
	return mesh.Request[wire.Task](ctx, nc, subject, q)
}
