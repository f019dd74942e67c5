package stores_test

import (
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

func TestSet_FindsTheStoreOfEachEntry(t *testing.T) {
	f, b := shardtest.New(t), shardtest.NewBroker("b")
	f.UseBroker(b)
	local, remote := f.NewEntry(f.Builtin, "q", 0, "local"), f.NewEntry(b.Store, "q", 0, "remote")
	shardtest.Equal[broker.Store](t, "store of the builtin entry", f.Stores.Of(local), f.Builtin)
	shardtest.Equal[broker.Store](t, "store of the remote entry", f.Stores.Of(remote), b.Store)
	shardtest.Equal(t, "entry by key", f.Stores.Entry(remote.Key), remote)
	shardtest.Equal(t, "entries of the queue", len(slices.Collect(f.Stores.EntriesOf("q"))), 2)
	b.Store.Requeue(remote)
	shardtest.Equal(t, "retry of a requeued entry", f.Stores.Of(remote).Retry(remote, broker.Meta{}), false)
}

func TestSet_ListenersStayBuiltinUnlessBrokerIsPubSub(t *testing.T) {
	for _, topicsOnly := range []bool{false, true} {
		f, b := shardtest.New(t), shardtest.NewBroker("b")
		b.Config.Capabilities.TopicsOnly = topicsOnly
		f.UseBroker(b)
		shardtest.Equal(t, "listener is remote", f.Stores.ForQueue("q", scope.KindListener) == b.Store, topicsOnly)
	}
}

func TestSet_DedupStoreIsTheOneThatSawTheID(t *testing.T) {
	f, b := shardtest.New(t), shardtest.NewBroker("b")
	f.UseBroker(b)
	f.Builtin.Published = []broker.Publish{{Dedup: "seen"}}
	shardtest.Equal[broker.Store](t, "repeated id", f.Stores.DedupStore(broker.Publish{Dedup: "seen"}, b.Store), f.Builtin)
	shardtest.Equal[broker.Store](t, "new id", f.Stores.DedupStore(broker.Publish{Dedup: "new"}, b.Store), b.Store)
}

func TestSet_KeysIncreaseAcrossOwners(t *testing.T) {
	var first, second stores.Set
	first.Open(nil, 1)
	second.Open(nil, 2)
	first.NextKey()
	earlier, later := first.NextKey(), second.NextKey()
	shardtest.Equal(t, "later key is higher", later > earlier, true)
	shardtest.Equal(t, "earlier key is foreign", second.IsFromPreviousOwner(earlier), true)
	shardtest.Equal(t, "own key is foreign", second.IsFromPreviousOwner(later), false)
	shardtest.Equal(t, "builtin key is foreign", second.IsFromPreviousOwner(1), false)
}
