package topic

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const (
	group      = "t::@g"
	randomUUID = "0b7c1f0e-5d0a-4c59-9a36-3f1f6f1c2d4e"
	longOutage = 24 * time.Hour
)

// failOver returns the next owner of old's shard.
func failOver(t *testing.T, old *shardtest.Fixture) (*shardtest.Fixture, *Bindings) {
	f := shardtest.New(t)
	f.Clock, f.Queues.RegistryLoaded = old.Clock, true
	f.Ledger.CopyMetadata(old.Ledger)
	return f, newBindings(f)
}

func describe(f *shardtest.Fixture, b *Bindings, name string) (info wire.QueueInfo) {
	b.Describe(f.Queues.Lookup(name), &info)
	return info
}

func TestRetention_DefaultFollowsNaming(t *testing.T) {
	hour := wire.StoredOptions{UpdatedAt: time.Unix(1, 0), Retention: "1h0m0s"}
	for name, c := range map[string]struct {
		sub                 wire.Subscription
		onBuiltin, onRemote bool // it still receives after longOutage
	}{
		"chosen id":          {wire.Subscription{Queue: observer}, true, true},
		"group":              {wire.Subscription{Queue: group}, true, true},
		"chosen UUID":        {wire.Subscription{Queue: "t::observer:" + randomUUID, Naming: wire.NamingStable}, true, true},
		"UUID":               {wire.Subscription{Queue: "t::observer:" + randomUUID}, false, false},
		"UUID of a user":     {wire.Subscription{Queue: "t::observer:alice:" + randomUUID}, false, false},
		"name before a UUID": {wire.Subscription{Queue: "t::observer:till-" + randomUUID}, true, true},
		"no id":              {wire.Subscription{Queue: observer, Naming: wire.NamingGenerated}, false, false},
		"on-message":         {wire.Subscription{Queue: observer, Naming: wire.NamingFunction}, false, true},
		"explicit retention": {wire.Subscription{Queue: observer, Stored: hour}, false, false},
	} {
		for isRemote, want := range map[bool]bool{false: c.onBuiltin, true: c.onRemote} {
			f := shardtest.New(t)
			if isRemote {
				f.UseBroker(shardtest.NewBroker("b"))
			}
			b := newBindings(f)
			f.Consumers.Sync(f.Subscribe("w", c.sub), "", nil)
			f.Advance(longOutage)
			b.Tick()
			if got := b.Lookup("t") != nil; got != want {
				t.Errorf("%s, remote %v: got receiving %v, want %v", name, isRemote, got, want)
			}
		}
	}
}

func TestRetention_StableNameSurvivesFailover(t *testing.T) {
	for _, leavesFirst := range []bool{true, false} {
		old := shardtest.New(t)
		newBindings(old)
		if w := old.Subscribe("alice/w", wire.Subscription{Queue: observer}); leavesFirst {
			old.Consumers.Sync(w, "", nil)
		}
		f, b := failOver(t, old)
		for range 2 { // the first tick detaches an unconfirmed binding
			f.Advance(longOutage)
			b.Tick()
		}
		info := describe(f, b, observer)
		shardtest.Equal(t, "receiving", info.Receiving, true)
		shardtest.Equal(t, "retention", info.Retention, protocol.RetentionForever)
		shardtest.Equal(t, "listed as an orphan", info.RetentionDefault, false)
		shardtest.Equal(t, "charged account", f.Queues.Lookup(observer).Absence().Account, "alice")
	}
}

func TestRetention_OrphanWithoutNamingStaysOrphan(t *testing.T) {
	old := shardtest.New(t)
	if err := old.Ledger.PutMetadata(bindingKeyPrefix+observer, []byte(`{"detached_at":"2020-01-01T00:00:00Z","until":"2020-01-01T00:00:30Z","ended":true}`), nil); err != nil {
		t.Fatal(err)
	}
	f, b := failOver(t, old)
	b.Tick()
	shardtest.Equal(t, "receiving", describe(f, b, observer).Receiving, false)
	shardtest.Equal(t, "awaited", f.Queues.Lookup(observer).IsAwaitingSubscriber(), false)
}

func TestExpire_KeepsBacklogUntilSubscriberReturns(t *testing.T) {
	f, b := failOver(t, shardtest.New(t))
	_, err := b.Expire(observer)
	shardtest.Equal(t, "error for an unknown queue", protocol.CodeOf(err), protocol.CodeNotFound)
	w := f.Subscribe("w", wire.Subscription{Queue: observer})
	f.Enqueue(observer, 0, "m")
	for _, want := range []bool{true, false} {
		reply, err := b.Expire(observer)
		shardtest.Equal(t, "error", err, nil)
		shardtest.Equal(t, "reported as receiving", reply.Receiving, want)
		shardtest.Equal(t, "receiving", b.Lookup("t") != nil, want)
		f.Consumers.Sync(w, "", nil)
	}
	shardtest.Equal(t, "store", f.Builtin.Ops(), "")
	f.Subscribe("w", wire.Subscription{Queue: observer})
	shardtest.Equal(t, "receiving after the return", b.Lookup("t") != nil, true)
}
