package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// MessageHistory is the retained history of one message in every queue that it reached.
type MessageHistory struct {
	MessageID string         `json:"message_id"`
	Queues    []QueueHistory `json:"queues"` // sorted by queue
	// Filtered lists the topic subscriptions whose filters excluded the message, sorted by queue.
	Filtered []wire.FilteredSubscription `json:"filtered"`
	// Unchecked lists the services whose logs could not be searched. If it is not empty, the
	// history may be incomplete.
	Unchecked []string `json:"unchecked"`
	// UncheckedQueues lists the queues that have ready or delayed messages inside a broker, which cannot be searched.
	UncheckedQueues []string `json:"unchecked_queues,omitempty"`
	// UnavailableBrokers lists the brokers that could not be searched, with the reason.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}

// QueueHistory is the history of a message in one queue. Past events are stored with the message.
// The final state comes from the log of the service that held it last.
type QueueHistory struct {
	wire.History

	// State is the current state. It shadows the State field of the embedded history.
	State string           `json:"state"`
	Entry *wire.EntryState `json:"entry,omitempty"` // set while the message is in a router shard
	// Skipped reports that the message is a dead letter whose execution has continued without it.
	Skipped bool `json:"skipped,omitempty"`
	// Progress, Result and ResultError are those of the message's protocol.MessageStatus, if that is available.
	Progress    json.RawMessage `json:"progress,omitempty"`
	Result      []byte          `json:"result,omitempty"`
	ResultError string          `json:"result_error,omitempty"`
}

// logServices lists the services that store messages, each in its own append-only logs (ledgers).
var logServices = []string{routerService, retryService, dlqService}

// logSearchTimeout limits the wait for one service, like serviceTimeout. It is longer, because a search reads the logs.
const logSearchTimeout = 20 * time.Second

// History searches all logs and brokers for a message. It returns NOT_FOUND if there is no record
// of the message, UNAVAILABLE if there is none but a log or broker could not be searched, UNSUPPORTED if it may be
// inside a remote broker, and INVALID_ARGS if id is not a message ID.
func History(ctx context.Context, nc *nats.Conn, id string) (MessageHistory, error) {
	parsed, err := uuid.Parse(id)
	if err != nil {
		return MessageHistory{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid message ID %.64q: use the ID returned by a publish, such as 0198c5f2-7f5e-7c3a-9b1d-3f2a6c4e8d10", id)
	}
	history := MessageHistory{MessageID: parsed.String(), Queues: []QueueHistory{}, Filtered: []wire.FilteredSubscription{}, Unchecked: []string{}}
	replies, err := searchLogs(ctx, nc, history.MessageID, &history.Unchecked)
	if err != nil {
		return history, err
	}
	best := map[string]wire.History{}
	var since time.Time
	for _, r := range replies {
		if r.Since.After(since) {
			since = r.Since
		}
		for _, t := range r.Histories {
			if old, known := best[t.Queue]; !known || compareHistories(t, old) > 0 {
				best[t.Queue] = t
			}
		}
	}
	if err := history.searchBrokers(ctx, nc, best); err != nil {
		return history, err
	}
	history.addFiltered(replies, best)
	for _, t := range best {
		history.Queues = append(history.Queues, newQueueHistory(ctx, nc, history.MessageID, t))
	}
	slices.SortFunc(history.Queues, func(a, b QueueHistory) int { return strings.Compare(a.Queue, b.Queue) })
	if len(history.Queues) == 0 {
		err = history.notFoundError(parsed, since)
		return history, err
	}
	return history, nil
}

// addFiltered merges the filtered subscriptions that the services report. It skips the queues in
// reached, because one service may be unaware that another stores the message for that queue.
func (s *MessageHistory) addFiltered(replies []wire.HistoryReply, reached map[string]wire.History) {
	for _, r := range replies {
		for _, one := range r.Filtered {
			_, have := reached[one.Queue]
			if !have && !slices.ContainsFunc(s.Filtered, func(x wire.FilteredSubscription) bool { return x.Subscription == one.Subscription }) {
				s.Filtered = append(s.Filtered, one)
			}
		}
	}
	slices.SortFunc(s.Filtered, func(a, b wire.FilteredSubscription) int {
		return cmp.Or(strings.Compare(a.Queue, b.Queue), strings.Compare(a.Subscription, b.Subscription))
	})
}

// searchBrokers searches the remote brokers for the message and adds the results to best, which
// holds the most recent history for each queue.
func (s *MessageHistory) searchBrokers(ctx context.Context, nc *nats.Conn, best map[string]wire.History) error {
	if slices.Contains(s.Unchecked, routerService) {
		s.UnavailableBrokers = shardhost.BrokersWithoutRouter(ctx, nc)
		return nil
	}
	storage, err := mesh.Call(ctx, nc, wire.OpStorage, wire.StorageRequest{})
	if err != nil {
		return err
	}
	replies, missing, err := shardhost.QueryRouterShards[wire.BrokerHistory](ctx, nc, shardhost.NewRouterShards(storage.Shards[routerService]), "", wire.VerbBrokerHistory, wire.HistoryRequest{MessageID: s.MessageID})
	s.UnavailableBrokers = missing
	if protocol.CodeOf(err) == protocol.CodeUnavailable { // still report the results from the logs
		s.UnavailableBrokers, err = appendUnique(s.UnavailableBrokers, []string{protocol.AsError(err).Message}), nil
	}
	for _, a := range replies {
		s.UncheckedQueues, s.UnavailableBrokers = append(s.UncheckedQueues, a.UncheckedQueues...), appendUnique(s.UnavailableBrokers, a.UnavailableBrokers)
		for _, t := range a.Histories {
			if old, known := best[t.Queue]; !known || compareHistories(t, old) >= 0 || !old.EndedAt.IsZero() {
				best[t.Queue] = t
			}
		}
	}
	slices.Sort(s.UncheckedQueues)
	s.UncheckedQueues = slices.Compact(s.UncheckedQueues)
	return err
}

// notFoundError returns the error for a message that was found nowhere.
func (s *MessageHistory) notFoundError(id uuid.UUID, since time.Time) error {
	if len(s.Unchecked) > 0 {
		details := append([]string{"run `waybill mesh stats` to see which services are running"}, s.UnavailableBrokers...)
		return protocol.Errorf(protocol.CodeUnavailable, "message %s was not found, but the logs of %s could not be searched: %s",
			id, strings.Join(s.Unchecked, ", "), strings.Join(details, "; "))
	}
	if len(s.UnavailableBrokers) > 0 {
		return protocol.Errorf(protocol.CodeUnavailable, "message %s was not found in Waybill's own storage, and some brokers are unavailable: %s", id, strings.Join(s.UnavailableBrokers, "; "))
	}
	if len(s.UncheckedQueues) > 0 {
		return protocol.Errorf(protocol.CodeUnsupported, "message %s has been settled or is inside a remote broker, which cannot be searched (%s): "+
			"try again when it is running or dead-lettered, or use the broker's own tools", id, strings.Join(s.UncheckedQueues, ", "))
	}
	return unknownMessage(id, since)
}

// unknownMessage returns the NOT_FOUND error for a message that is in no log.
func unknownMessage(id uuid.UUID, since time.Time) error {
	const held = "; a message that a join still holds has no history and cannot be cancelled: see `waybill execution show`"
	sec, nsec := id.Time().UnixTime()
	published := time.Unix(sec, nsec)
	if id.Version() == 7 && !since.IsZero() && published.Before(since) {
		return protocol.Errorf(protocol.CodeNotFound, "message %s not found: it was published at %s and has since been settled, but the logs only go back to %s (or it was never published to this mesh)"+held,
			id, published.UTC().Format(time.RFC3339), since.Format(time.RFC3339))
	}
	return protocol.Errorf(protocol.CodeNotFound, "message %s not found: it was never published to this mesh, matched no subscription of its topic, or was settled on a remote broker, which keeps no history"+held, id)
}

func searchLogs(ctx context.Context, nc *nats.Conn, id string, unchecked *[]string) ([]wire.HistoryReply, error) {
	ctx, cancel := context.WithTimeout(ctx, logSearchTimeout)
	defer cancel()
	replies, errs := make([]wire.HistoryReply, len(logServices)), make([]error, len(logServices))
	var wg sync.WaitGroup
	for i, service := range logServices {
		wg.Go(func() {
			replies[i], errs[i] = mesh.Query[wire.HistoryReply](ctx, nc, wire.HistorySubject(service), wire.HistoryRequest{MessageID: id})
		})
	}
	wg.Wait()
	for i, err := range errs {
		switch {
		case err == nil:
		case isOutage(err):
			*unchecked = append(*unchecked, logServices[i])
		default:
			return nil, err
		}
	}
	if len(*unchecked) == len(logServices) {
		return nil, errors.Join(errs[0])
	}
	return replies, nil
}

// compareHistories orders two histories of the same queue by recency. It returns a positive number
// if a is more recent.
func compareHistories(a, b wire.History) int {
	return cmp.Or(
		cmp.Compare(a.Generation, b.Generation), cmp.Compare(a.Attempt, b.Attempt),
		cmp.Compare(handoverRank(b), handoverRank(a)), lastChange(a).Compare(lastChange(b)),
	)
}

// handoverRank returns 1 if the message was or is being transferred to another service's ledger,
// which then has newer state. Otherwise it returns 0.
func handoverRank(t wire.History) int {
	if t.Dest != "" {
		return 1
	}
	return 0
}

func lastChange(t wire.History) time.Time {
	return slices.MaxFunc([]time.Time{t.EndedAt, t.DecidedAt, t.AcceptedAt}, time.Time.Compare)
}

func newQueueHistory(ctx context.Context, nc *nats.Conn, id string, t wire.History) QueueHistory {
	l := QueueHistory{History: t}
	switch service := shardmap.ServiceOf(t.Ledger); {
	case t.State != "":
		l.State = t.State
	case !t.EndedAt.IsZero():
		l.State = wire.StateEnded
	case t.Dest != "":
		l.State = wire.StateInHandover
	case service == retryService:
		l.State = wire.StateDelayed
	case service == dlqService:
		l.State = wire.StateDead
	default:
		l.queryShardState(ctx, nc)
	}
	if l.State == wire.StateDead && scope.ExecutionOf(t.Queue) != "" {
		letter, _ := mesh.Call(ctx, nc, wire.OpDLQShow, wire.DLQShowRequest{MessageID: id}) // the history is useful without it
		l.Skipped = letter.Skipped
	}
	if handle := scope.Handle(t.Queue, id); handle != "" && (l.State == wire.StateInFlight || t.FinalState == wire.CountAcknowledged) {
		s, _ := mesh.Call(ctx, nc, wire.OpMessageStatus, clientwire.MessageStatusRequest{Handle: handle}) // most queues keep no results
		l.Progress, l.Result, l.ResultError = s.Progress, s.Result, s.ResultError
	}
	return l
}

// queryShardState requests the message's current state from the router that owns its shard. If the
// request fails, the message is reported as ready.
func (l *QueueHistory) queryShardState(ctx context.Context, nc *nats.Conn) {
	l.State = wire.StateReady
	state, err := mesh.Query[wire.EntryState](ctx, nc, wire.SubjectRouterShard+l.Ledger+"."+wire.VerbEntry, wire.EntryRequest{Key: l.Key})
	if err != nil {
		return
	}
	l.Entry, l.State = &state, cmp.Or(state.State, wire.StateEnded)
}
