package history

import (
	"bytes"
	"crypto/rand"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestMove_KeepsLargeValueAndItsChargeUntilExpiry(t *testing.T) {
	t.Parallel()
	f, body := newFixture(t), make([]byte, 2*maxPartBytes)
	_, _ = rand.Read(body)
	f.move(f.prepare(shop, body, entry("a", 0)))
	f = f.takeOver()
	if v, _ := f.read("a"); len(v.Records) != 1 || !bytes.Equal(v.Records[0].Message.Body, body) || v.Records[0].Meta.RecordKind != uint8(ledger.RecordOutput) {
		t.Errorf("got %d records or another content, want the record that was moved", len(v.Records))
	}
	f.commit(func(a *Archive) {
		if all, own := a.Ledger.Usage(0), a.Ledger.AccountUsage(user, 0); own != all || own.Storage < int64(len(body)) || a.Ledger.RetainedBytes() > 0 {
			t.Errorf("got the usage %+v, %+v for the user and %d bytes in the ledger, want the user to pay for the batch only", all, own, a.Ledger.RetainedBytes())
		}
	})

	f.now.Store(24*hourMs - 1)
	f.commit((*Archive).Expire)
	f.wantKeys("a", "a")
	f.now.Add(1)
	f.commit((*Archive).Expire)
	f.wantKeys("", "")
	f.awaitBatches(0)
	f.commit(func(a *Archive) {
		if left := a.Ledger.Usage(0).Add(a.Usage()); left != (wire.Usage{}) {
			t.Errorf("got the usage %+v after the expiry, want none", left)
		}
	})
}

func TestMove_OmitsItemThatHasChanged(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	m := f.prepare(shop, nil, entry("c", 0), entry("b", 0), entry("a", 0))
	release := m.Release
	m.Release = func(i int) bool { return i != 1 && release(i) }
	f.move(m)
	f.wantKeys("ac", "ac")
}

func TestFind_ReturnsReusedKeyWhileOldBatchRemains(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.move(f.prepare(shop, []byte("old"), entry("a", 0), entry("b", 2)))
	f.now.Store(25 * hourMs)
	f.wantKeys("b", "b")
	f.move(f.prepare(shop, []byte("new"), entry("a", 25)))
	if v, _ := f.takeOver().read("a"); string(v.Records[0].Message.Body) != "new" {
		t.Errorf("got %q, want the new value", v.Records[0].Message.Body)
	}
}

func TestMove_ByPreviousOwnerLeavesOnlyAnOrphan(t *testing.T) {
	t.Parallel()
	old := newFixture(t)
	late := old.prepare(shop, nil, entry("a", 0))
	f := old.takeOver()
	f.move(f.prepare(shop, nil, entry("b", 0)))

	old.Post(func() { old.archive.Move(late) }) // it takes the batch of b for an orphan
	<-old.running.Done()
	old.tasks.Wait()
	f.wantKeys("b", "b")
	if n := len(f.messages()); n != 2 {
		t.Fatalf("got %d messages, want a batch and an orphan", n)
	}
	f.move(f.prepare(shop, nil, entry("c", 0)))
	f.awaitBatches(2)
	f.wantKeys("bc", "bc")
}

func TestOpen_ResumesDeletion(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.move(f.prepare(shop, nil, entry("a", 0)))
	f.now.Store(24 * hourMs)
	f.commit(func(a *Archive) {
		a.isDeleting = true // as if the owner crashed before the deletion
		a.Expire()
	})
	f.takeOver().awaitBatches(0)
}

func TestLostStream_KeepsKeysTakenAndSparesNewBatches(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.move(f.prepare(shop, nil, entry("a", 0)))
	must(t, f.jetStream().DeleteStream(meshtest.Context(t), layout.HistoryStream))
	f = f.takeOver()
	f.move(f.prepare(shop, nil, entry("b", 1))) // it gets the sequence of a
	f.wantKeys("ab", "b")
	f.now.Store(24 * hourMs)
	f.commit((*Archive).Expire)
	f.awaitBatches(1)
	f.wantKeys("b", "b")
}

func TestPrune_SelectsByApplicationAndAge(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.move(f.prepare(shop, nil, entry("a", 0), entry("b", 2), entry("c", 3)))
	f.move(f.prepare(Group{Application: "till"}, nil, entry("d", 0)))
	f.now.Store(3 * hourMs)
	prune := func(applications wire.Applications, hour int64, want Pruned) {
		f.commit(func(a *Archive) {
			if got := a.Prune(applications, hour*hourMs, 2*time.Hour); got != want {
				t.Errorf("%v before hour %d: got %+v, want %+v", applications, hour, got, want)
			}
		})
	}
	prune(wire.Applications{"shop"}, 3, Pruned{Executions: 2})
	prune(wire.Applications{"shop"}, 3, Pruned{})
	f = f.takeOver()
	f.wantKeys("bcd", "cd")
	f.now.Store(5 * hourMs)
	f.wantKeys("cd", "cd")
	prune(nil, 5, Pruned{Executions: 2})
	f.awaitBatches(0)
}

func TestDeleteOldest_TakesFromOneQueueAndOwner(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	own, other := Group{Queue: "q", Owner: user}, Group{Queue: "q"}
	f.move(f.prepare(other, nil, entry("a", 0)))
	f.move(f.prepare(own, nil, entry("b", 2)))
	f.move(f.prepare(own, nil, entry("c", 1)))
	f.wantKeys("", "")
	f.commit(func(a *Archive) {
		a.DeleteOldest("q", user)
		for key, want := range map[string]bool{"a": true, "b": true, "c": false} {
			if _, got := a.Find("q", key); got != want {
				t.Errorf("%s: got found %t, want %t", key, got, want)
			}
		}
		if !a.DeleteOldest("q", user) || a.DeleteOldest("q", user) || !slices.Equal(slices.Collect(maps.Keys(a.SizesOf("q"))), []uint32{0}) {
			t.Errorf("got the sizes %v, want only those of the other owner after a second deletion", a.SizesOf("q"))
		}
	})
}

func TestResharder_MergesBatchesAndKeepsKeysOfLostOnes(t *testing.T) {
	t.Parallel()
	f, hour := newFixture(t), meshtime.Now().UnixMilli()/hourMs
	f.move(f.prepare(shop, nil, entry("a", hour), entry("x", hour), entry("d", 0)))
	f.move(f.prepare(shop, nil, entry("b", hour)))
	f.move(f.prepare(shop, nil, entry("c", hour)))
	scratch, err := os.Create(filepath.Join(t.TempDir(), "scratch"))
	must(t, err)
	defer scratch.Close()

	next := newFixture(t)
	must(t, layout.CreateHistory(meshtest.Context(t), next.jetStream()))
	r := Resharder{
		Scratch: scratch,
		Target: func(_ Group, key string) string {
			return map[bool]string{false: shardName, true: "router-01"}[key == "x"]
		},
		Write: func(m jslog.Message) error {
			_, err := jslog.Store(meshtest.Context(t), next.conn, m.Subject, m.Data)
			return err
		},
		PutMetadata: func(shard string, owner uint32, key string, value []byte) {
			if shard == shardName {
				next.commit(func(a *Archive) { must(t, a.Ledger.PutOwnedMetadata(owner, key, value, nil)) })
			}
		},
	}
	for _, m := range f.messages()[:2] {
		must(t, r.AddPart(&m))
	}
	for _, d := range f.descriptors() {
		must(t, r.AddDescriptor(d))
	}
	must(t, r.Finish(t.Context()))
	next = next.takeOver()
	next.wantKeys("abc", "ab")
	if _, isTaken := next.read("x"); isTaken || len(next.messages()) != 2 {
		t.Errorf("got %d batches and x in the first shard: %t, want one batch for each shard and x in the second", len(next.messages()), isTaken)
	}
}
