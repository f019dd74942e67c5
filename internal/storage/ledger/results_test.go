package ledger_test

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

func TestResults_SurviveCompactionAndAreNotMessages(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	entries := l.publish(3, "q")
	l.do(func(led *ledger.Ledger) {
		meta := message.Meta{Queue: "q", FinalState: uint8(ledger.Acknowledged), Due: 7}
		for _, e := range entries[:2] {
			if got := led.Find("q", e.ID); len(got) != 1 || got[0] != e {
				t.Errorf("got entry %+v, want %+v", got, e)
			}
			if err := led.StoreResult(&message.Message{ID: e.ID, Body: []byte("output")}, meta); err != nil {
				t.Error(err)
			}
			led.Settle(e, ledger.Acknowledged, nil)
		}
	})
	l.until(t, "the settlements", func() bool { return l.commits(ledger.KindSettle) == 2 })
	l.do(func(led *ledger.Ledger) {
		if got := led.Find("q", entries[0].ID); got != nil {
			t.Errorf("got the settled entry %+v, want none", got)
		}
		led.DeleteResult(slices.Collect(led.Results())[0])
	})
	compactWholeLog(t, nc, l)
	l.stop()
	openLedger(t, nc, "test-00").do(func(led *ledger.Ledger) {
		all := slices.Collect(led.Results())
		if len(all) != 1 || all[0].ID != entries[1].ID || all[0].FinalState() != ledger.Acknowledged || all[0].Due != 7 || all[0].Size != 6 {
			t.Errorf("got the results %+v, want only that of the second message", all)
		}
		if q := led.Queue("q"); q.Live != 1 || q.Counters.Get(ledger.Published) != 3 || q.Counters.Get(ledger.Discarded) != 0 || led.Find("q", entries[2].ID) == nil {
			t.Errorf("got %+v, want one of three published messages", q)
		}
	})
}

func TestFind_ReturnsEveryCopy(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	m := newMessage("x")
	l.do(func(led *ledger.Ledger) {
		if err := led.Accept(m, []message.Meta{{Queue: "q"}, {Queue: "q"}, {Queue: "q"}, {Queue: "other"}}, nil, nil); err != nil {
			t.Error(err)
		}
	})
	l.until(t, "the publish", func() bool { return l.commits(ledger.KindAccept) == 1 })
	for settled, next := range []int{1, 0, 0} {
		l.do(func(led *ledger.Ledger) {
			all := led.Find("q", m.ID)
			if len(all) != 3-settled {
				t.Errorf("got %d entries, want %d", len(all), 3-settled)
				return
			}
			led.Settle(all[next], ledger.Discarded, true)
		})
		l.until(t, "the settlement", func() bool { return l.commits(ledger.KindSettle) == settled+1 })
	}
}

func TestIsAsPublished_ExcludesUpdatedAndAdoptedEntries(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	updated := l.publish(2, "q")[1]
	l.do(func(led *ledger.Ledger) {
		led.UpdateMeta(updated, led.Meta(updated), nil)
		if err := led.Adopt(newMessage("x"), message.Meta{Queue: "q", Attempt: 1, Due: 1}, nil, nil); err != nil {
			t.Error(err)
		}
	})
	l.stop()
	var got []bool
	openLedger(t, nc, "test-00").do(func(led *ledger.Ledger) {
		for e := range led.Entries() {
			got = append(got, e.IsAsPublished())
		}
	})
	if want := []bool{true, false, false}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// compactWholeLog rewrites all live state of the ledger test-00.
func compactWholeLog(t *testing.T, nc *nats.Conn, l *testLedger) {
	l.publish(1, "other")
	newest, err := jslog.New(nc, jslogtest.StreamName, "test-00", nil).Newest(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	l.Compact(newest.Seq + 1)
	for watermark := uint64(0); watermark <= newest.Seq; l.publish(1, "other") {
		l.do(func(led *ledger.Ledger) { watermark = led.Audit().LowWatermark })
	}
}

func TestRecords_SurviveCompactionAndAreChargedUntilDeleted(t *testing.T) {
	const n, owner = 5000, 42
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	l.do(func(led *ledger.Ledger) {
		for range n {
			if err := led.StoreRecord(ledger.Record{Kind: ledger.RecordResult, Queue: "/queue/run/r", Owner: owner}, &message.Message{Body: []byte("7")}); err != nil {
				t.Error(err)
			}
		}
	})
	l.until(t, "the records", func() bool { return l.commits(ledger.KindAccept) == n })
	compactWholeLog(t, nc, l)
	l.stop()
	l = openLedger(t, nc, "test-00")
	for _, left := range []int64{n, n - 4096, 0} {
		l.do(func(led *ledger.Ledger) {
			want := ledger.RecordResult.EstimateUsage(1)
			want.Memory, want.Storage = left*want.Memory, left*want.Storage
			if user, run := led.AccountUsage(owner, 0), led.RecordUsage("run", ledger.RecordResult); user != want || run != want {
				t.Errorf("got the usage %+v for the user and %+v for the execution, want %+v", user, run, want)
			}
			if got := led.DeleteRecords("run", ledger.RecordResult); got != (left > 0) || len(led.QueuesOf("run")) > 0 {
				t.Errorf("with %d records: got %t and the queues %v, want %t and none", left, got, led.QueuesOf("run"), left > 0)
			}
		})
		l.publish(1, "other")
	}
}

func TestKeptRecord_SurvivesReplayAndCountsTowardNoQuota(t *testing.T) {
	const owner = 42
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	l.do(func(led *ledger.Ledger) {
		record := ledger.Record{Kind: ledger.RecordOutbox, Queue: "/queue/run/r", Owner: owner, Value: 7, Generation: 9}
		if err := led.StoreRecord(record, &message.Message{Body: make([]byte, 50_000)}); err != nil {
			t.Error(err)
		}
	})
	l.until(t, "the record", func() bool { return l.commits(ledger.KindAccept) == 1 })
	l.do(func(led *ledger.Ledger) { led.KeepRecord(led.RecordsOf("run", ledger.RecordOutbox)[0]) })
	for _, step := range []func(){func() { l.publish(1, "other") }, func() {}, func() { compactWholeLog(t, nc, l) }, func() {}} {
		step()
		l.do(func(led *ledger.Ledger) {
			kept := led.RecordsOf("run", ledger.RecordKept)
			if len(kept) != 1 || kept[0].Due != 7 || kept[0].Generation != 9 || kept[0].Size != 50_000 || len(led.RecordsOf("run", ledger.RecordOutbox)) > 0 {
				t.Errorf("got the kept records %+v, want only the former outbox record", kept)
			}
			if user, all := led.AccountUsage(owner, 0), led.Usage(0); user.Memory+user.Storage != 0 || all.Storage >= 50_000 {
				t.Errorf("got the usage %+v for the user and %+v for the ledger, want both without the record", user, all)
			}
		})
		l.stop()
		l = openLedger(t, nc, "test-00")
	}
}

func TestAccounts_CoverAllStateAfterCompaction(t *testing.T) {
	const queue = "/queue/run/r"
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l, owner := openLedger(t, nc, "test-00"), message.PublisherHash("alice")
	m := &message.Message{Publisher: "worker", Owner: owner}
	for i, step := range []func(*ledger.Ledger) error{
		func(led *ledger.Ledger) error { return led.PutOwnedMetadata(owner, "execution/run", []byte("{}"), nil) },
		func(led *ledger.Ledger) error { return led.PutMetadata("options/"+queue, []byte("{}"), nil) },
		func(led *ledger.Ledger) error {
			return led.StoreResult(m, message.Meta{Queue: queue, FinalState: uint8(ledger.Acknowledged), Owner: owner})
		},
		func(led *ledger.Ledger) error {
			return led.Accept(m, []message.Meta{{Queue: queue, Spans: "span"}, {Queue: "emptied"}}, new(ledger.NewDedupKey(queue, "id")), nil)
		},
		func(led *ledger.Ledger) error {
			led.Settle(led.Find("emptied", m.ID)[0], ledger.Acknowledged, nil)
			led.Count("/queue/run/remote", ledger.Published, 1)
			return nil
		},
	} {
		l.do(func(led *ledger.Ledger) {
			if err := step(led); err != nil {
				t.Error(err)
			}
		})
		l.until(t, "the commit", func() bool {
			return l.commits(ledger.KindMetadata)+l.commits(ledger.KindAccept)+l.commits(ledger.KindSettle) > i
		})
	}
	l.publish(1, "other")
	check := func(led *ledger.Ledger) {
		others := led.Queue("other").Usage().Memory + ledger.MemoryPerQueue
		for _, now := range []int64{time.Now().UnixNano(), time.Now().Add(time.Hour).UnixNano()} { // the id expires without a commit
			if got, want := led.LargestAccounts(now), led.Usage(now).Memory-others; len(got) != 1 || got[owner].Memory != want {
				t.Errorf("got the accounts %v, want one with %d bytes of memory", got, want)
			}
		}
	}
	l.do(check)
	compactWholeLog(t, nc, l)
	l.stop()
	openLedger(t, nc, "test-00").do(check)
}
