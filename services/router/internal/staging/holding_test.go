package staging

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
)

var flooded = &publish.Route{Queue: "flooded"}

// submitSized submits a publish whose reply subject is name.
func (f *fixture) submitSized(to *publish.Route, name string, size int64) {
	f.stager.Admission.Reserve(size)
	f.stager.Submit(&Publication{Route: to, Reply: name, Size: size})
}

// wantStaged checks the names of all publishes that were passed to the builtin store.
func (f *fixture) wantStaged(t *testing.T, want string) {
	t.Helper()
	var names []string
	for _, out := range f.Builtin.Published {
		if p, ok := out.Tag.(*Publication); ok {
			names = append(names, p.Reply)
		}
	}
	shardtest.Equal(t, "staged publishes", strings.Join(names, " "), want)
}

// confirm commits the i-th publish of the builtin store, like the shard.
func (f *fixture) confirm(i int) {
	f.stager.OnStored(f.Builtin.Published[i].Tag, broker.Receipt{})
	f.replies = nil
	f.stager.ReleaseHeld()
}

func TestHolding_DelaysOnlyTheFloodedDestinationAndKeepsItsOrder(t *testing.T) {
	for _, to := range []*publish.Route{flooded, {Topic: "t"}} {
		f, other := newFixture(t, limits.Limits{}), &publish.Route{Queue: "other"}
		f.Subscribe("w", wire.Subscription{Queue: shardtest.Observer})
		f.submitSized(to, "a", maxStagedBytes/2)
		f.submitSized(to, "oversized", 2*maxStagedBytes)
		f.submitSized(new(*to), "small", 1) // another subscription has its own route
		f.submitSized(other, "other", 1)
		shardtest.Equal(t, "released before a commit", f.stager.ReleaseHeld(), false)
		f.wantStaged(t, "a other")
		shardtest.Equal(t, "holding", fmt.Sprint(f.stager.IsHolding(to), f.stager.IsHolding(other)), "true false")
		shardtest.Equal(t, "reserved bytes", f.stager.Admission.queuedBytes.Load(), 2*maxStagedBytes+1+2*publicationOverhead)

		f.confirm(0)
		f.confirm(1)
		f.wantStaged(t, "a other oversized")
		f.confirm(2)
		f.wantStaged(t, "a other oversized small")
		f.confirm(3)
		shardtest.Equal(t, "holding at the end", f.stager.IsHolding(to), false)
		shardtest.Equal(t, "destinations with staged bytes", len(f.stager.shares.byDestination), 0)
		shardtest.Equal(t, "reserved bytes at the end", f.stager.Admission.queuedBytes.Load(), 0)
	}
}

func TestHolding_YieldsOneCommitToSmallPublishes(t *testing.T) {
	f, other := newFixture(t, limits.Limits{}), &publish.Route{Queue: "other"}
	f.submitSized(flooded, "a", maxStagedBytes)
	f.submitSized(flooded, "b", maxStagedBytes)
	f.submitSized(other, "first", 1)
	f.confirm(0)
	f.submitSized(other, "second", 1)
	f.stager.ReleaseHeld()
	f.wantStaged(t, "a first second")
	f.confirm(1)
	f.wantStaged(t, "a first second b")
}

func TestHolding_KeepsRejectionsInSequence(t *testing.T) {
	f := newFixture(t, limits.Limits{})
	expires := f.Clock.Wall/int64(time.Millisecond) + 1000
	for i, rejection := range []error{nil, nil, errors.New("invalid"), nil} {
		f.stager.Submit(&Publication{
			Route: flooded, Reply: strconv.Itoa(i + 1), Size: maxStagedBytes, Rejection: rejection,
			Stamp: clientwire.PublishStamp{Producer: "p", ExpiresMs: expires, Sequence: uint64(i + 1), Previous: uint64(i)},
		})
	}
	f.confirm(0)
	f.confirm(1)
	f.wantStaged(t, "1 2 4")
}

func TestHolding_ChecksQuotaOnRelease(t *testing.T) {
	f := newFixture(t, limits.Limits{QueueMessages: 2})
	f.submitSized(flooded, "a", maxStagedBytes)
	for _, name := range []string{"b", "c", "d"} {
		f.submitSized(flooded, name, 1)
	}
	f.confirm(0) // the fake store keeps no entry for a
	f.wantStaged(t, "a b c")
	f.wantReply(t, string(protocol.CodeQuotaExceeded))
}

func TestHolding_RefusesHeldPublishesOnce(t *testing.T) {
	for want, stop := range map[string]func(f *fixture){
		"shutting down": func(f *fixture) { f.Queues.RefusesPublishes = true; f.stager.ReleaseHeld() },
		"is moving":     func(f *fixture) { f.stager.RefuseAll(nil) },
	} {
		f := newFixture(t, limits.Limits{})
		f.submitSized(flooded, "a", maxStagedBytes)
		f.submitSized(flooded, "b", 1)
		f.stager.Submit(&Publication{Route: flooded, Reply: "answered", Rejection: errors.New("invalid")})
		stop(f)
		f.wantReply(t, want)
		f.confirm(0)
		f.wantStaged(t, "a")
	}
}

func TestHolding_WaitsForUncommittedSegments(t *testing.T) {
	f, previous := newFixture(t, limits.Limits{}), shardtest.NewBroker("previous")
	f.submitSized(flooded, "a", maxStagedBytes)
	f.submitSized(flooded, "b", 1)
	q := f.Queues.GetOrCreate("q")
	f.UseBroker(previous)
	previous.Store.Declared["q"] = true
	f.segments.Refresh(q)
	f.submitSized(flooded, "c", 1)
	f.confirm(0)
	f.wantStaged(t, "a")
	f.Ledger.Commit()
	f.wantStaged(t, "a b c")
}

func TestHolding_DoesNotLimitRemoteBrokers(t *testing.T) {
	f, b := newFixture(t, limits.Limits{}), shardtest.NewBroker("b")
	f.UseBroker(b)
	for range 3 {
		f.submitSized(flooded, "a", maxStagedBytes)
	}
	shardtest.Equal(t, "publishes passed to the broker", len(b.Store.Published), 3)
}
