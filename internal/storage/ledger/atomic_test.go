package ledger_test

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

// The largest size is about twice that of an ordinary commit.
func TestAtomically_CommitsLargestSizeWithSettlement(t *testing.T) {
	t.Parallel()
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	parent := l.publish(1, "/queue/e/first")[0]
	metas, body, n := []message.Meta{{Queue: "/queue/e/next", Attempt: 1}}, strings.Repeat("x", 1000), 0
	l.do(func(led *ledger.Ledger) {
		led.Atomically(0, func() {}) // must not leave an empty commit
		size, err := led.CheckAccept(newMessage(body), metas, nil)
		n = led.MaxAtomicSize() / max(size, 1)
		err = errors.Join(err, led.Accept(newMessage(strings.Repeat(body, 100)), metas, nil, nil)) // does not fit in the same commit
		led.Atomically(n*size, func() {
			for range n {
				err = errors.Join(err, led.Accept(newMessage(body), metas, nil, "atomic"))
			}
			led.Settle(parent, ledger.Acknowledged, "atomic")
		})
		if err != nil {
			t.Error(err)
		}
	})
	l.stop()
	recordsBySeq := map[uint64]int{}
	for _, c := range l.committed {
		if c.Tag == "atomic" {
			recordsBySeq[c.Seq]++
		}
	}
	if got := slices.Collect(maps.Values(recordsBySeq)); !slices.Equal(got, []int{n + 1}) {
		t.Errorf("got commits of %v records, want one of %d", got, n+1)
	}
	openLedger(t, nc, "test-00").do(func(led *ledger.Ledger) {
		if live, _ := led.Live(); live != int64(n+1) {
			t.Errorf("got %d messages after reopening, want %d", live, n+1)
		}
	})
}
