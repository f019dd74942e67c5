package ledger

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/testkit/heaptest"
)

// applyToAll applies one record per message, in frames of 500 records.
func applyToAll(s *state, recordOf func(Key) record) {
	const perFrame = 500
	for first := Key(1); first <= heaptest.Messages; first += perFrame {
		s.begin(&header{first: s.last + 1, time: 1}, s.seq+1)
		for k := first; k < first+perFrame; k++ {
			s.apply(new(recordOf(k)))
		}
		s.end()
	}
}

func TestMemory_StaysWithinLedgerShare(t *testing.T) {
	const (
		jobs, stage = "/jobs/shop.mails", "/queue/run/shop.parse"
		// A message in a handover is in no index of its ledger's owner.
		handoverBytes = 48
		// After a backlog has left, the ledger keeps only the table of its pages.
		leftBytes = 4
	)
	keyed, inRun := message.Meta{Queue: jobs}, message.Meta{Queue: stage}
	keyed.SetUniqueKey(message.UniqueKey{Key: "customer-123456"})
	inRun.SetRun(1 << 60)
	for _, c := range []struct {
		name          string
		summary       message.Summary
		meta          message.Meta
		share, charge int64
	}{
		{"plain", message.Summary{}, message.Meta{Queue: jobs}, heaptest.PlainShare, MemoryPerPlainMessage},
		{"group", message.Summary{Group: 1}, message.Meta{Queue: jobs}, heaptest.PlainShare, memoryPerMessage},
		{"TTL", message.Summary{Expiry: 1}, message.Meta{Queue: jobs}, heaptest.TTLShare, memoryPerMessage},
		{"unique", message.Summary{}, keyed, heaptest.KeyShare, memoryPerMessage},
		{"join", message.Summary{Membership: message.Membership{Join: 1 << 20}}, inRun, heaptest.RunShare, memoryPerMessage},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, meter := newState(), heaptest.Start()
			s.indexQueues()
			check := func(state string, limit, charge int64) {
				t.Helper()
				meter.Check(t, state, limit, s)
				got, ofQueue := usageOf(s.messages, s.plain, 0).Memory, s.queues[c.meta.Queue].Usage().Memory
				if want := charge * heaptest.Messages; got != want || ofQueue != want {
					t.Errorf("%s: the ledger is charged %d B and the queue %d B, want %d", state, got, ofQueue, want)
				}
			}
			applyToAll(s, func(Key) record { return record{kind: KindAccept, Summary: c.summary, to: []recipient{{meta: c.meta}}} })
			check("new", c.share-64, c.charge) // without an entryExtension
			applyToAll(s, func(k Key) record { return record{kind: KindSettle, keys: []Key{k}} })

			failed, first := c.meta, Key(s.last)
			failed.Attempt, failed.Generation, failed.FirstFailure, failed.Error = 2, 1, 1, "refused"
			applyToAll(s, func(Key) record {
				return record{kind: KindAccept, Summary: c.summary, origin: &origin{}, to: []recipient{{meta: failed}}}
			})
			check("failed", c.share, c.charge)
			applyToAll(s, func(k Key) record {
				return record{kind: kindRewrite, Summary: c.summary, to: []recipient{{key: first + k, meta: failed}}}
			})
			check("compacted", c.share, c.charge)
			applyToAll(s, func(k Key) record {
				return record{kind: KindDecide, key: first + k, meta: &failed, dest: "dlq-00", number: uint64(k)}
			})
			check("in handover", c.share+handoverBytes, c.charge)
			applyToAll(s, func(k Key) record { return record{kind: KindDone, keys: []Key{first + k}} })
			check("gone", leftBytes, 0)
		})
	}
}
