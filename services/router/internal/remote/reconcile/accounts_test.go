package reconcile

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// newAccounts returns the accounts of a shard that has published 5 messages to the remote queue q.
func newAccounts(t *testing.T) (*Accounts, *shardtest.Fixture, *shardtest.Broker) {
	t.Helper()
	f, b := shardtest.New(t), shardtest.NewBroker("b")
	f.UseBroker(b)
	b.Store.Declared["q"] = true
	f.Ledger.Count("q", ledger.Published, 5)
	as := &Accounts{Log: f.Log, Ledger: f.Ledger, Stores: &f.Brokers, Queues: &f.Queues, Caller: &f.Fake.Shard}
	as.Open()
	return as, f, b
}

func TestAccounts_ReportShortfallUnlessAdminOpRuns(t *testing.T) {
	as, _, b := newAccounts(t)
	b.Held.Ready = 5
	shardtest.Equal(t, "shortfall with all messages", as.HasPendingShortfall("q"), false)
	b.Held.Ready = 3
	end := as.BeginAdminOp("q")
	shardtest.Equal(t, "shortfall during an admin operation", as.HasPendingShortfall("q"), false)
	_, isExact := as.CheckShortfall("q")
	shardtest.Equal(t, "exact during an admin operation", isExact, false)
	end(false)
	shardtest.Equal(t, "shortfall afterwards", as.HasPendingShortfall("q"), true)
	_, isExact = as.CheckShortfall("q")
	shardtest.Equal(t, "exact afterwards", isExact, true)
}

func TestAccounts_KeepEmptyQueueWhileMessagesAreExpected(t *testing.T) {
	as, f, b := newAccounts(t)
	as.CleanUpRemoteQueue("q")
	f.RunPosted()
	shardtest.Equal(t, "queue exists while 5 are expected", b.Store.HasQueue("q"), true)
	f.Ledger.Count("q", ledger.Acknowledged, 5)
	as.CleanUpRemoteQueue("q")
	f.RunPosted()
	shardtest.Equal(t, "queue exists once all are settled", b.Store.HasQueue("q"), false)
}

// After a crash, the counters can omit a message that the broker's depth omits too.
func TestAccounts_DistrustLowCountersAfterRecentWrite(t *testing.T) {
	for _, c := range []struct {
		hasCrashed  bool
		sinceWrite  time.Duration
		wantIsEmpty bool
	}{{true, time.Second, false}, {true, driver.MaxDepthLag, true}, {false, time.Second, true}} {
		as, f, b := newAccounts(t)
		f.Ledger.Count("q", ledger.Acknowledged, 5)
		if c.hasCrashed {
			as.accountFor("q").recoveredAt = time.Now().Add(-time.Hour)
		}
		b.Store.Traffic.LastWrite = time.Now().Add(-c.sinceWrite)
		shardtest.Equal(t, fmt.Sprintf("%+v: count is reliable", c), as.Expect("q").Unreliable == "", c.wantIsEmpty)
		as.CleanUpRemoteQueue("q")
		f.RunPosted()
		shardtest.Equal(t, fmt.Sprintf("%+v: queue is deleted", c), !b.Store.HasQueue("q"), c.wantIsEmpty)
	}
}

func TestAccounts_KeepEmptyQueueWhilePublishIsUnconfirmed(t *testing.T) {
	as, f, b := newAccounts(t)
	f.Ledger.Count("q", ledger.Acknowledged, 5)
	as.CleanUpRemoteQueue("q")
	f.Queues.GetOrCreate("q").AddStaged(1, 0) // the publish starts while the broker reports the depth
	f.RunPosted()
	shardtest.Equal(t, "queue exists", b.Store.HasQueue("q"), true)
}

func TestAccounts_DeletionWritesOffMissingAndDiscardsTheRest(t *testing.T) {
	as, f, _ := newAccounts(t)
	as.accountFor("q").Missing = 2
	as.DeleteRemoteQueue("q")
	shardtest.Equal(t, "written off", f.Count("q", ledger.WrittenOff), 2)
	shardtest.Equal(t, "discarded", f.Count("q", ledger.Discarded), 3)
}

func TestAccounts_AcceptLossesRepliesAfterCommit(t *testing.T) {
	as, f, _ := newAccounts(t)
	as.accountFor("q").Missing = 2
	var got wire.AcceptLossReply
	as.AcceptLosses(wire.AcceptLossRequest{}, func(reply wire.AcceptLossReply, _ error) { got = reply })
	shardtest.Equal(t, "reply before the commit", got.Missing, 0)
	f.Ledger.Commit()
	shardtest.Equal(t, "reply", got.Missing, 2)
	shardtest.Equal(t, "still expected", as.Outstanding("q"), 3)
}

func TestAccounts_UncertainUnlessPreviousOwnerStoppedCleanly(t *testing.T) {
	for _, clean := range []bool{true, false} {
		old, f, _ := newAccounts(t)
		if err := f.Ledger.PutMetadata(broker.QueueMetadataKey("b", "q"), []byte("{}"), nil); err != nil {
			t.Fatal(err)
		}
		if clean {
			old.Stop()
		}
		old.RecordCleanStop()
		as, next, _ := newAccounts(t)
		next.Ledger.CopyMetadata(f.Ledger)
		as.Open()
		shardtest.Equal(t, "uncertain", as.accountFor("q").Uncertain(), !clean)
	}
}

func TestAudit_WaitsForRecentCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		as, f, _ := newAccounts(t)
		for _, commits := range []bool{true, false} {
			shardtest.Equal(t, "error of a pending commit", as.commitCounts(func() {}), nil)
			began, took := time.Now(), make(chan time.Duration, 1)
			go func() {
				if _, err := as.Audit(t.Context()); err != nil {
					t.Error(err)
				}
				took <- time.Since(began)
			}()
			<-time.After(time.Second)
			synctest.Wait()
			want := countsTimeout
			if commits {
				f.Ledger.Commit()
				want = time.Second
			}
			shardtest.Equal(t, "duration of the audit", <-took, want)
		}
	})
}
