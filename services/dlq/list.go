package dlq

import (
	"cmp"
	"context"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// list returns one page of the dead letters of a queue, topic or execution, and their number.
func (s *Service) list(ctx context.Context, q wire.DLQListRequest) (list wire.DLQPage, err error) {
	if q.Offset < 0 || q.Limit < 0 || q.Limit > triage.MaxPage {
		return list, protocol.Errorf(protocol.CodeInvalidArgs,
			"invalid offset %d or limit %d: neither may be negative, and limit must be at most %d", q.Offset, q.Limit, triage.MaxPage)
	}
	list.DeadLetters, list.Next = []protocol.DeadLetter{}, q.After
	search := wire.DLQSearchRequest{Selector: wire.DLQSelector{Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, Applications: q.Applications}, Direct: true}
	for skip, more := q.Offset, true; more; more = list.Next != "" && len(list.DeadLetters) == 0 {
		search.After, search.Limit, search.Full = list.Next, cmp.Or(min(skip, triage.MaxPage), q.Limit), q.Payloads && skip == 0
		page, err := s.searchDeadLetters(ctx, search)
		if err != nil {
			return list, err
		}
		if page.Total == 0 && page.Unsupported != nil { // otherwise the dead letters predate a migration to that broker
			return list, page.Unsupported
		}
		list.Total, list.Next = max(list.Total, page.Total), page.Next
		if len(page.UnavailableBrokers) > 0 {
			list.UnavailableBrokers = page.UnavailableBrokers
		}
		if skip > 0 {
			skip -= len(page.DeadLetters)
			continue
		}
		for _, l := range page.DeadLetters {
			l.Headers, l.HeadersBase64, l.OriginalPayload, l.Stack = nil, nil, nil, ""
			list.DeadLetters = append(list.DeadLetters, l)
		}
	}
	return list, nil
}

// find returns the dead letters of the one message that selector names, oldest first. If a broker is unavailable, it
// returns UNAVAILABLE together with the dead letters that it has found.
func find(ctx context.Context, sources triage.Sources, selector wire.DLQSelector, full bool) (found []protocol.DeadLetter, err error) {
	// A search of all remote queues may read every dead letter, so it comes second.
	for _, recent := range []bool{true, false} {
		found, err = nil, nil
		q := wire.DLQSearchRequest{Selector: selector, Full: full, Direct: true, Recent: recent}
		for more := true; more; more = q.After != "" {
			page, searchErr := sources.Search(ctx, q)
			if searchErr != nil {
				return nil, searchErr
			}
			found, q.After = append(found, page.DeadLetters...), page.Next
			err = cmp.Or(err, shardhost.BrokersUnavailableError(page.UnavailableBrokers))
		}
		if len(found) > 0 && (found[0].Topic == "" || selector.Queue != "") { // only a topic's message can be in several queues
			break
		}
	}
	return found, err
}

// show returns a dead letter with its headers and payload. If the message was dead-lettered in several queues, show
// returns the most recent failure.
func (s *Service) show(ctx context.Context, q wire.DLQShowRequest) (protocol.DeadLetter, error) {
	if id, err := uuid.Parse(q.MessageID); err != nil || id == uuid.Nil {
		return protocol.DeadLetter{}, notFoundError(q.MessageID)
	}
	selector := wire.DLQSelector{MessageIDs: []string{q.MessageID}, Applications: q.Applications}
	found, err := find(ctx, s.sources(selector), selector, true)
	if len(found) == 0 {
		return protocol.DeadLetter{}, cmp.Or(err, notFoundError(q.MessageID))
	}
	return found[len(found)-1], nil
}

func notFoundError(id string) error {
	return protocol.Errorf(protocol.CodeNotFound, "dead letter %.64q not found: it was redriven, discarded or never dead-lettered (see waybill dlq ls)", id)
}

// checkHasDLQ returns UNSUPPORTED if the broker of a queue or topic keeps no dead letters. It explains an empty result,
// so it ignores other errors.
func (s *Service) checkHasDLQ(ctx context.Context, queue, topic string) error {
	if queue+topic == "" {
		return nil
	}
	if _, err := s.list(ctx, wire.DLQListRequest{Queue: queue, Topic: topic, Limit: 1}); protocol.CodeOf(err) == protocol.CodeUnsupported {
		return err
	}
	return nil
}
