package ledger_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

func TestOpen_RestoresUnsettledEntries(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	entries := l.publish(10, "q")
	l.do(func(led *ledger.Ledger) {
		for _, e := range entries[:7] {
			if !led.Settle(e, ledger.Acknowledged, nil) {
				t.Error("not settled")
			}
		}
	})
	l.until(t, "settlements", func() bool { return l.commits(ledger.KindSettle) == 7 })
	l.stop()

	l = openLedger(t, nc, "test-00")
	l.do(func(led *ledger.Ledger) {
		if led.Epoch() != 2 {
			t.Errorf("epoch %d, want 2", led.Epoch())
		}
	})
	l.do(func(led *ledger.Ledger) {
		n := 0
		for e := range led.Entries() {
			if e.Key != entries[7+n].Key {
				t.Errorf("key %d, want %d", e.Key, entries[7+n].Key)
			}
			n++
			led.Load(e)
		}
		if n != 3 {
			t.Errorf("%d entries, want 3", n)
		}
		if p := led.Queue("q").Counters.Get(ledger.Published); p != 10 {
			t.Errorf("published %d, want 10", p)
		}
	})
	l.until(t, "loading", func() bool { return len(l.loaded) == 3 })
	for i, x := range l.loaded {
		if x.err != nil || string(x.message.Body) != "q "+string(rune('7'+i)) || x.meta.Attempt != 1 {
			t.Errorf("loaded %+v %v", x.message, x.err)
		}
	}
}

func TestOpen_FencesPreviousOwner(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	a := openLedger(t, nc, "test-00")
	a.publish(3, "q")
	b := openLedger(t, nc, "test-00")
	a.Send(func(led *ledger.Ledger) {
		_ = led.Accept(newMessage("late"), []message.Meta{{Queue: "q"}}, nil, "late")
	})
	<-a.Done()
	if !errors.Is(a.Err(), ledger.ErrStale) {
		t.Fatalf("previous owner closed with %v, want ErrStale", a.Err())
	}
	b.do(func(led *ledger.Ledger) {
		if n, _ := led.Live(); n != 3 {
			t.Errorf("%d messages, want 3", n)
		}
	})
}

func TestHandover_TransfersMessageAndMeta(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	a := openLedger(t, nc, "test-00")
	entries := a.publish(100, "q")
	a.do(func(led *ledger.Ledger) {
		for _, e := range entries {
			m := led.Meta(e)
			m.Attempt, m.Error, m.Reason = 2, "it failed", "failed"
			if !led.Decide(e, "test-01", m, nil) {
				t.Error("not decided")
			}
		}
	})
	a.until(t, "decisions", func() bool { return a.commits(ledger.KindDecide) == 100 })
	a.stop()
	// The next owner of test-00 resumes the transfers to test-01, which opens only now.
	a = openLedger(t, nc, "test-00")
	b := openLedger(t, nc, "test-01")
	a.until(t, "handovers", func() bool { return a.commits(ledger.KindDone) == 100 })
	b.do(func(led *ledger.Ledger) {
		n := 0
		for e := range led.Entries() {
			n++
			led.Load(e)
		}
		if n != 100 {
			t.Errorf("%d entries, want 100", n)
		}
	})
	b.until(t, "loading", func() bool { return len(b.loaded) == 100 })
	for _, x := range b.loaded {
		if x.err != nil || x.meta.Error != "it failed" || x.meta.Attempt != 2 || len(x.message.Headers) != 1 {
			t.Fatalf("loaded %+v %+v %v", x.message, x.meta, x.err)
		}
	}
}

func TestOpen_LogsShardOnce(t *testing.T) {
	t.Parallel()
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	var logged strings.Builder
	openLedger(t, nc, "test-00", func(o *ledger.Options) { o.Logger = slog.New(slog.NewTextHandler(&logged, nil)) }).stop()
	if got := logged.String(); got == "" || strings.Count(got, " shard=test-00") != strings.Count(got, "\n") {
		t.Errorf("got log %q, want the shard once in each record", got)
	}
}
