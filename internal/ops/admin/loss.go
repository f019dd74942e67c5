package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Errors that Reconciliation.Err returns when a remote broker's message counts differ from the
// mesh's counters.
var (
	ErrMissing      = errors.New("messages are missing from a broker")
	ErrInconclusive = errors.New("reconciliation is inconclusive: message loss is neither confirmed nor ruled out")
)

const (
	// pendingPoll is the interval between audits of a shard that has a pending shortfall (see
	// awaitPending).
	pendingPoll = time.Second
	// pendingMargin is the time allowed for the last audits after a confirmation window has ended.
	pendingMargin = 5 * time.Second
)

// awaitPending repeats the audits that have a pending shortfall until it disappears or is
// confirmed, and returns the newest audits. A shortfall means that a broker reports fewer messages
// than expected. Broker counts can lag, so it stays pending for a confirmation window. awaitPending
// does not wait for a window that outlasts ctx.
func awaitPending(ctx context.Context, nc *nats.Conn, ledgers []string, audits map[string]*wire.LedgerAudit) (map[string]*wire.LedgerAudit, error) {
	limit := time.Now().Add(time.Hour)
	if deadline, ok := ctx.Deadline(); ok {
		limit = deadline.Add(-pendingMargin)
	}
	audits = maps.Clone(audits)
	pending, end := pendingAudits(audits, limit)
	if end = end.Add(pendingMargin); end.Before(limit) {
		limit = end // shortfalls that appear later do not extend the wait
	}
	for len(pending) > 0 && mesh.Sleep(ctx, pendingPoll) {
		newer, err := audit(ctx, nc, ledgers, pending)
		if err != nil {
			return nil, err
		}
		maps.Copy(audits, newer)
		pending, _ = pendingAudits(newer, limit)
	}
	return audits, nil
}

// pendingAudits returns the audits that have a pending shortfall whose confirmation window ends
// before limit. last is when the latest of those windows ends.
func pendingAudits(audits map[string]*wire.LedgerAudit, limit time.Time) (pending map[string]*wire.LedgerAudit, last time.Time) {
	pending = make(map[string]*wire.LedgerAudit)
	for name, a := range audits {
		for _, q := range a.OnBrokers {
			end := time.Now().Add(time.Duration(q.ConfirmInMs) * time.Millisecond)
			if q.Pending == 0 || end.After(limit) {
				continue
			}
			pending[name] = a
			if end.After(last) {
				last = end
			}
		}
	}
	return pending, last
}

// checkLogs reports the ledgers whose stream was purged or deleted while still in use. The audits
// must have been taken after oldest was read, or a concurrent compaction would look like a loss.
func (r *Reconciliation) checkLogs(oldest map[string]uint64, audits map[string]*wire.LedgerAudit) {
	for _, name := range slices.Sorted(maps.Keys(audits)) {
		if a := audits[name]; oldest[name] == 0 || oldest[name] > a.LowWatermark {
			r.addGap(Gap{
				Location: name, Equation: "JetStream stores every log record that the shard still needs", Left: int64(oldest[name]), Right: int64(a.LowWatermark),
				Hint: fmt.Sprintf("the stream with the subject %s, which was purged or deleted: up to %d messages are missing from storage", shardmap.Subject(shardmap.ServiceOf(name), name), a.Entries),
			})
		}
	}
}

// AcceptLoss records that an operator accepts the loss of messages from remote brokers, for q.Queue
// or for all queues. It reconciles first, and covers both missing messages and unverified ones
// (absent, but possibly not lost). It returns NOT_FOUND if q.Queue has neither, and UNAVAILABLE,
// without accepting anything, if a shard or broker could not be checked.
func AcceptLoss(ctx context.Context, nc *nats.Conn, q wire.AcceptLossRequest) (wire.AcceptLossReply, error) {
	var sum wire.AcceptLossReply
	r, err := Reconcile(ctx, nc)
	if err := cmp.Or(err, r.incomplete()); err != nil {
		return sum, err
	}
	ledgers, err := allLedgers(ctx, nc)
	if err != nil {
		return sum, err
	}
	for _, l := range ledgers {
		if shardmap.ServiceOf(l) != routerService {
			continue
		}
		reply, err := mesh.Request[wire.AcceptLossReply](ctx, nc, wire.SubjectRouterShard+l+"."+wire.VerbAcceptLoss, q)
		if err != nil {
			return sum, err
		}
		sum.Missing, sum.Unverified = sum.Missing+reply.Missing, sum.Unverified+reply.Unverified
	}
	if q.Queue != "" && sum == (wire.AcceptLossReply{}) {
		return sum, protocol.Errorf(protocol.CodeNotFound, "queue %.300q has no confirmed loss (use a queue name that `waybill mesh reconcile` reports)", q.Queue)
	}
	return sum, nil
}
