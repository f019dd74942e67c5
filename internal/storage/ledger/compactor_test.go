package ledger_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// TestCompactor_TruncatesPastLongLivedMessages keeps a few messages live while many others are
// settled. The log must still be truncated, and the live messages must be readable after recovery.
func TestCompactor_TruncatesPastLongLivedMessages(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	stream := jslogtest.MakeStream(t, nc)
	busy, idle := openLedger(t, nc, "test-00"), openLedger(t, nc, "test-01")
	stuck := busy.publish(3, "stuck")
	busy.do(func(l *ledger.Ledger) {
		m := l.Meta(stuck[1])
		m.Attempt, m.Error = 2, "once"
		l.UpdateMeta(stuck[1], m, nil)
		l.Count("stuck", ledger.Failed, 1)
	})
	idle.publish(1, "idle")
	j := &ledger.Compactor{
		Conn: nc, Stream: jslogtest.StreamName, Slack: 1 << 20, Interval: 20 * time.Millisecond,
		LocalLedgers: func() []ledger.Compactable { return []ledger.Compactable{busy, idle} },
	}
	ctx, stop := context.WithCancel(t.Context())
	swept := make(chan struct{})
	go func() { j.Run(ctx); close(swept) }()

	body := string(bytes.Repeat([]byte("x"), 10_000))
	for round := range 60 {
		busy.do(func(l *ledger.Ledger) {
			for range 20 {
				if err := l.Accept(newMessage(body), []message.Meta{{Queue: "q"}}, nil, nil); err != nil {
					t.Error(err)
				}
			}
		})
		busy.until(t, "publishes", func() bool { return busy.commits(ledger.KindAccept) == 3+20*(round+1) })
		busy.do(func(l *ledger.Ledger) {
			for e := range l.Entries() {
				if e.Queue.Name == "q" {
					l.Settle(e, ledger.Acknowledged, nil)
				}
			}
		})
	}
	awaitSize(t, func() uint64 {
		info, err := stream.Info(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return info.State.Bytes
	}, 2<<20)
	stop()
	<-swept
	busy.stop()
	idle.stop()

	busy, idle = openLedger(t, nc, "test-00"), openLedger(t, nc, "test-01")
	busy.do(func(l *ledger.Ledger) {
		for e := range l.Entries() {
			l.Load(e)
		}
		if c := l.Queue("q").Counters.Get(ledger.Published); c != 1200 {
			t.Errorf("published %d, want 1200", c)
		}
		if c := l.Queue("stuck").Counters.Get(ledger.Failed); c != 1 {
			t.Errorf("failed %d, want 1", c)
		}
	})
	busy.until(t, "loading", func() bool { return len(busy.loaded) == 3 })
	for i, x := range busy.loaded {
		if x.err != nil || string(x.message.Body) != fmt.Sprint("stuck ", i) {
			t.Errorf("loaded %v: %v", x.message, x.err)
		}
	}
	if m := busy.loaded[1].meta; m.Error != "once" || m.Attempt != 2 {
		t.Errorf("got meta %+v, want error \"once\" and attempt 2", m)
	}
	idle.do(func(l *ledger.Ledger) {
		if n, _ := l.Live(); n != 1 {
			t.Errorf("the idle ledger has %d messages, want 1", n)
		}
	})
}

// TestCompactor_TruncatesIdleEmptyLog acknowledges all messages in one commit. A commit's header
// records the live size before the commit, so the newest header still counts the messages. The log
// must be truncated anyway.
func TestCompactor_TruncatesIdleEmptyLog(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	stream := jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	body := string(bytes.Repeat([]byte("x"), 512<<10))
	const messages = 12
	l.do(func(l *ledger.Ledger) {
		for range messages {
			if err := l.Accept(newMessage(body), []message.Meta{{Queue: "q"}}, nil, nil); err != nil {
				t.Error(err)
			}
		}
	})
	l.until(t, "publishes", func() bool { return l.commits(ledger.KindAccept) == messages })
	l.do(func(l *ledger.Ledger) {
		for e := range l.Entries() {
			l.Settle(e, ledger.Acknowledged, nil)
		}
	})
	l.until(t, "settlements", func() bool { return l.commits(ledger.KindSettle) == messages })
	j := &ledger.Compactor{
		Conn: nc, Stream: jslogtest.StreamName, Slack: 1 << 20,
		LocalLedgers: func() []ledger.Compactable { return []ledger.Compactable{l} },
	}
	awaitSize(t, func() uint64 {
		if err := j.Sweep(t.Context()); err != nil {
			t.Fatal(err)
		}
		info, err := stream.Info(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return info.State.Bytes
	}, 2<<20)
}

func TestCompactor_LeavesLiveErrorsAndHistoriesAlone(t *testing.T) {
	large := bytes.Repeat([]byte("x"), 2000)
	for name, enlarge := range map[string]func(*message.Message, *message.Meta){
		"error":   func(_ *message.Message, meta *message.Meta) { meta.Error = string(large) },
		"history": func(m *message.Message, _ *message.Meta) { m.History = large },
	} {
		nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
		jslogtest.MakeStream(t, nc)
		l := openLedger(t, nc, "test-00")
		l.do(func(l *ledger.Ledger) {
			for range 100 {
				m, meta := newMessage("small"), message.Meta{Queue: "q"}
				enlarge(m, &meta)
				if err := l.Accept(m, []message.Meta{meta}, nil, nil); err != nil {
					t.Error(err)
				}
			}
		})
		l.until(t, "publishes", func() bool { return l.commits(ledger.KindAccept) == 100 })
		l.publish(1, "other") // a frame reports the live size before it
		j := &ledger.Compactor{Conn: nc, Stream: jslogtest.StreamName, Slack: 10_000, LocalLedgers: func() []ledger.Compactable {
			t.Errorf("large %s: got a compaction of a log that holds only live messages", name)
			return nil
		}}
		if err := j.Sweep(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

// TestCompactor_KeepsDedupIDsUntilTheyExpire fills a log with the deduplication IDs of settled
// messages. Compaction must end, and must resume when the IDs expire in the idle ledger.
func TestCompactor_KeepsDedupIDsUntilTheyExpire(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	stream := jslogtest.MakeStream(t, nc)
	var skew atomic.Int64
	l := openLedger(t, nc, "test-00", func(o *ledger.Options) {
		o.Now = func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }
	})
	const messages, slack = 30_000, 100_000
	l.do(func(l *ledger.Ledger) {
		for i := range messages {
			key := ledger.NewDedupKey("q", strconv.Itoa(i))
			if err := l.Accept(newMessage("small"), []message.Meta{{Queue: "q"}}, &key, nil); err != nil {
				t.Error(err)
			}
		}
	})
	l.until(t, "publishes", func() bool { return l.commits(ledger.KindAccept) == messages })
	l.do(func(l *ledger.Ledger) {
		for e := range l.Entries() {
			l.Settle(e, ledger.Acknowledged, nil)
		}
	})
	l.until(t, "settlements", func() bool { return l.commits(ledger.KindSettle) == messages })
	l.publish(1, "other") // a frame reports the live size before it

	var compacted bool
	j := &ledger.Compactor{Conn: nc, Stream: jslogtest.StreamName, Slack: slack, LocalLedgers: func() []ledger.Compactable {
		compacted = true
		return []ledger.Compactable{l}
	}}
	sweep := func() uint64 {
		compacted = false
		err := j.Sweep(t.Context())
		info, infoErr := stream.Info(t.Context())
		if err := errors.Join(err, infoErr); err != nil {
			t.Fatal(err)
		}
		return info.State.Bytes
	}
	awaitSize(t, sweep, 2*messages*40+slack)
	if size := sweep(); compacted {
		t.Errorf("got a compaction of a log of %d bytes with %d deduplication IDs, want none", size, messages)
	}

	skew.Store(int64(2 * protocol.DedupWindow))
	l.do(func(*ledger.Ledger) {}) // a service's load reports wake its ledgers in the same way
	awaitSize(t, sweep, 2*slack)
}

func awaitSize(t *testing.T, size func() uint64, limit uint64) {
	t.Helper()
	tick, deadline := time.NewTicker(20*time.Millisecond), time.NewTimer(testTimeout)
	defer tick.Stop()
	defer deadline.Stop()
	for size() > limit {
		select {
		case <-tick.C:
		case <-deadline.C:
			t.Fatalf("timed out waiting for truncation; the log has %d bytes", size())
		}
	}
}

func TestCompactor_DividesSlackAmongStreams(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	l.do(func(l *ledger.Ledger) {
		if err := l.Accept(newMessage(string(make([]byte, 400<<10))), []message.Meta{{Queue: "q"}}, nil, nil); err != nil {
			t.Error(err)
		}
	})
	l.until(t, "the publish", func() bool { return l.commits(ledger.KindAccept) == 1 })
	l.do(func(l *ledger.Ledger) {
		for e := range l.Entries() {
			l.Settle(e, ledger.Acknowledged, "settled")
		}
	})
	l.until(t, "the settlement", func() bool { return l.commits(ledger.KindSettle) == 1 })
	l.publish(1, "next") // its commit reports the live size without the large message
	for _, c := range []struct {
		streams int
		want    bool
	}{{1, false}, {4, true}} {
		compacted := false
		j := &ledger.Compactor{Conn: nc, Stream: jslogtest.StreamName, Slack: 1 << 20, Streams: c.streams, LocalLedgers: func() []ledger.Compactable {
			compacted = true
			return nil
		}}
		if err := j.Sweep(t.Context()); err != nil || compacted != c.want {
			t.Errorf("400 KiB of obsolete records, 1 MiB of slack, %d streams: got compaction %t, %v, want %t", c.streams, compacted, err, c.want)
		}
	}
}

func TestCompactor_TruncatesDuringBurst(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	stream, trigger := jslogtest.MakeStream(t, nc), ledger.NewSweepTrigger()
	busy := openLedger(t, nc, "test-00", func(o *ledger.Options) { o.SweepTrigger = trigger })
	j := &ledger.Compactor{
		Conn: nc, Stream: jslogtest.StreamName, Streams: 64, Interval: time.Hour, Trigger: trigger, // 1 MiB of slack
		LocalLedgers: func() []ledger.Compactable { return []ledger.Compactable{busy} },
	}
	swept := make(chan struct{})
	go func() { j.Run(t.Context()); close(swept) }()
	t.Cleanup(func() { <-swept })

	body := string(make([]byte, 100_000))
	for round := range 300 {
		busy.do(func(l *ledger.Ledger) {
			for e := range l.Entries() {
				l.Settle(e, ledger.Acknowledged, nil)
			}
			if err := l.Accept(newMessage(body), []message.Meta{{Queue: "q"}}, nil, nil); err != nil {
				t.Error(err)
			}
		})
		busy.until(t, "the publish", func() bool { return busy.commits(ledger.KindAccept) == round+1 })
		if info, err := stream.Info(t.Context()); err != nil {
			t.Fatal(err)
		} else if info.State.FirstSeq > 20 {
			return
		}
	}
	t.Error("the stream was not truncated while 30 MB became obsolete")
}

// targets records the compaction targets of a ledger that never compacts.
type targets []uint64

func (s *targets) Compact(target uint64) { *s = append(*s, target) }

func TestCompactor_SparesLiveDataBehindObsoletePrefix(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	l.publish(1, "stuck")
	const frames, obsolete = 64, 40
	for i := range frames {
		l.do(func(l *ledger.Ledger) {
			if err := l.Accept(newMessage(string(make([]byte, 10_000))), []message.Meta{{Queue: strconv.FormatBool(i < obsolete)}}, nil, nil); err != nil {
				t.Error(err)
			}
			for e := range l.Entries() {
				if e.Queue.Name == "true" {
					l.Settle(e, ledger.Acknowledged, nil)
				}
			}
		})
		l.until(t, "the publish", func() bool { return l.commits(ledger.KindAccept) == i+2 })
	}
	var got targets
	j := &ledger.Compactor{Conn: nc, Stream: jslogtest.StreamName, Slack: 1 << 10, LocalLedgers: func() []ledger.Compactable { return []ledger.Compactable{&got} }}
	if err := j.Sweep(t.Context()); err != nil || len(got) != 1 || got[0] > frames/8 {
		t.Errorf("got the targets %v and %v, want one below %d", got, err, frames/8)
	}
}

func TestCompactor_ReadsFramesFromLeaderOnlyBeforePurge(t *testing.T) {
	const size, slack = 400 << 10, 100 << 10
	for _, c := range []struct {
		name                        string
		settle, hasReplica, wantAsk bool
	}{
		{"backlog", false, true, false},
		{"backlog without a replica", false, false, true},
		{"obsolete frames", true, true, true},
	} {
		nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
		stream := jslogtest.MakeStream(t, nc)
		l := openLedger(t, nc, "test-00")
		l.do(func(l *ledger.Ledger) {
			if err := l.Accept(newMessage(string(make([]byte, size))), []message.Meta{{Queue: "q"}}, nil, nil); err != nil {
				t.Error(err)
			}
		})
		l.until(t, "the publish", func() bool { return l.commits(ledger.KindAccept) == 1 })
		if c.settle {
			l.do(func(l *ledger.Ledger) {
				for e := range l.Entries() {
					l.Settle(e, ledger.Acknowledged, nil)
				}
			})
			l.until(t, "the settlement", func() bool { return l.commits(ledger.KindSettle) == 1 })
		}
		l.publish(1, "next") // a frame reports the live size before it

		config := stream.CachedInfo().Config
		config.AllowDirect = c.hasReplica
		js, errJS := jetstream.New(nc)
		_, errUpdate := js.UpdateStream(t.Context(), config)
		requests, errSubscribe := nc.SubscribeSync("$JS.API.STREAM.MSG.GET.*")
		if err := errors.Join(errJS, errUpdate, errSubscribe); err != nil {
			t.Fatal(err)
		}
		j := &ledger.Compactor{Conn: nc, Stream: jslogtest.StreamName, Slack: slack, LocalLedgers: func() []ledger.Compactable { return []ledger.Compactable{l} }}
		limit := uint64(2 * size)
		if c.settle {
			limit = slack
		}
		awaitSize(t, func() uint64 {
			err := j.Sweep(t.Context())
			info, infoErr := stream.Info(t.Context())
			if err := errors.Join(err, infoErr); err != nil {
				t.Fatal(err)
			}
			return info.State.Bytes
		}, limit)
		if n, _, _ := requests.Pending(); (n > 0) != c.wantAsk {
			t.Errorf("%s: got %d reads from the leader, want any: %t", c.name, n, c.wantAsk)
		}
	}
}
