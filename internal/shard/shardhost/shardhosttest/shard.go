package shardhosttest

import (
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// shard is a minimal router shard that only sends and receives handovers, which are transfers of
// messages between its ledger (log) and those of other services.
type shard struct {
	mesh     *Mesh
	ledger   *ledger.Ledger
	pending  map[ledger.Key]*pendingHandover
	incoming map[copyKey]message.Meta
}

// copyKey identifies the copy of a message in one queue.
type copyKey struct {
	id    protocol.MessageID
	queue string
}

// pendingHandover tracks the unfinished messages of one HandOver call.
type pendingHandover struct {
	remaining int
	reply     func(error)
}

// acceptTag is passed to Ledger.Accept with a test message and returned to Committed once the
// message is stored.
type acceptTag struct {
	*pendingHandover
	message TestMessage
}

func newShard(m *Mesh, _ string) *shard {
	return &shard{mesh: m, pending: map[ledger.Key]*pendingHandover{}, incoming: map[copyKey]message.Meta{}}
}

func (l *shard) handOver(messages []TestMessage, reply func(error)) {
	h := &pendingHandover{remaining: len(messages), reply: reply}
	for _, p := range messages {
		err := l.ledger.Accept(p.Message, []message.Meta{{Queue: p.Meta.Queue, Attempt: 1}}, nil, acceptTag{h, p})
		if err != nil {
			h.reply(err)
			return
		}
	}
}

// Ledger returns the ledger that was passed to Opened.
func (l *shard) Ledger() *ledger.Ledger { return l.ledger }

// InHandover always returns 0.
func (l *shard) InHandover(*ledger.Queue) int64 { return 0 }

// Opened stores the ledger, which is empty.
func (l *shard) Opened(opened *ledger.Ledger) { l.ledger = opened }

// Handle runs the calls sent by the test.
func (l *shard) Handle(calls []shardhost.Call[*shard]) {
	for _, call := range calls {
		call(l)
	}
}

// Committed starts the handover of each stored outgoing message and replies once all handovers of a
// call have finished. It records each incoming message as an Arrival.
func (l *shard) Committed(c *ledger.Commit) {
	switch c.Kind {
	case ledger.KindAccept:
		if a, ok := c.Tag.(acceptTag); ok {
			l.pending[c.Entries[0].Key] = a.pendingHandover
			l.ledger.Decide(c.Entries[0], a.message.Dest, a.message.Meta, nil)
			return
		}
		key := copyKey{c.Message.ID, c.Entries[0].Queue.Name}
		l.mesh.arrived(Arrival{At: time.Now(), Message: c.Message, Meta: l.incoming[key]})
		delete(l.incoming, key)
		l.ledger.Settle(c.Entries[0], ledger.Acknowledged, nil)
	case ledger.KindDone:
		for _, e := range c.Entries {
			if h := l.pending[e.Key]; h != nil {
				delete(l.pending, e.Key)
				h.remaining--
				if h.remaining == 0 {
					h.reply(nil)
				}
			}
		}
	default:
	}
}

// Incoming saves the full Meta of an incoming message for its Arrival.
func (l *shard) Incoming(m *message.Message, meta *message.Meta) error {
	l.incoming[copyKey{m.ID, meta.Queue}] = *meta
	return nil
}

// Loaded does nothing, because the shard never loads messages.
func (l *shard) Loaded(*ledger.Entry, *message.Message, message.Meta, error) {}

// Tick returns the zero time, because the shard has no timers.
func (l *shard) Tick(time.Time) time.Time { return time.Time{} }

// Closed does nothing, because the shard holds no resources.
func (l *shard) Closed(error, []any) {}
