package topic

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// member returns the subscription of a group member that receives the payloads equal to the string kind.
func member(id, kind string) wire.Subscription {
	return wire.Subscription{Queue: group, ObserverID: id, Filters: json.RawMessage(`{"input":{"$eq":"` + kind + `"}}`)}
}

// storedKinds returns those of the kinds a, b and c that the group does not filter out.
func storedKinds(f *shardtest.Fixture) string {
	return strings.Join(slices.DeleteFunc([]string{"a", "b", "c"}, func(kind string) bool {
		return f.Queues.Lookup(group).FiltersOut(new(filter.Document).Input([]byte(`"` + kind + `"`)))
	}), "")
}

// The step "+1a" starts worker 1 with a filter for the kind a, "+1ax" also gives it the id x, and "-1" stops it.
func TestFilters_OfflineMembers(t *testing.T) {
	for name, c := range map[string]struct{ steps, want string }{
		"one of two leaves":             {"+1a +2b -1", "ab"},
		"both restart":                  {"+1a +2b -1 -2 +3b", "ab"},
		"a third joins meanwhile":       {"+1a +2b -1 +3c", "abc"},
		"the only filter changes":       {"+1a -1 +2b", "b"},
		"an id keeps the only filter":   {"+1ax -1 +2by", "ab"},
		"an id returns with another":    {"+1ax +2by -1 +3cx", "bc"},
		"replicas of an id are rolled":  {"+1ax +2ax +3bx -1 -2", "b"},
		"a failover intervenes":         {"+1a +2b -1 failover +2b", "ab"},
		"one leaves during a failover":  {"+1a +2b failover +2b", "ab"},
		"an operator expires the group": {"+1a +2b -1 expire failover +2b", "b"},
	} {
		f, b := failOver(t, shardtest.New(t))
		running := map[string]*workers.Worker{}
		for step := range strings.FieldsSeq(c.steps) {
			switch step[0] {
			case '+':
				running[step[1:2]] = f.Subscribe(step[1:2], member(step[3:], step[2:3]))
			case '-':
				f.Consumers.Sync(running[step[1:]], "", nil)
			case 'e':
				_, err := b.Expire(group)
				shardtest.Equal(t, name+": error", err, nil)
			default:
				f, b = failOver(t, f)
			}
		}
		f.Advance(longOutage)
		b.Tick()
		shardtest.Equal(t, name, storedKinds(f), c.want)
	}
}

func TestFilters_ExpireWithRetention(t *testing.T) {
	f, b := failOver(t, shardtest.New(t))
	first := member("", "a")
	first.Stored.Retention, first.Stored.UpdatedAt = "1h0m0s", time.Unix(1, 0)
	w := f.Subscribe("1", first)
	f.Subscribe("2", member("", "b"))
	f.Consumers.Sync(w, "", nil)
	f.Advance(time.Hour - time.Second)
	b.Tick()
	shardtest.Equal(t, "before the end", storedKinds(f), "ab")
	shardtest.Equal(t, "listed filters", len(describe(f, b, group).OfflineFilters), 1)
	shardtest.Equal(t, "offline for", time.Unix(0, f.Clock.Wall).Sub(f.Queues.Lookup(group).Absence().Since), time.Hour-time.Second)
	f.Advance(time.Second)
	b.Tick()
	shardtest.Equal(t, "at the end", storedKinds(f), "b")
	shardtest.Equal(t, "awaited", f.Queues.Lookup(group).IsAwaitingSubscriber(), false)
}

func TestFilters_OldestAreDroppedAtSizeLimit(t *testing.T) {
	f, b := failOver(t, shardtest.New(t))
	f.Subscribe("stays", member("", "b"))
	f.Consumers.Sync(f.Subscribe("oldest", member("", "a")), "", nil)
	for i := range 10 {
		f.Consumers.Sync(f.Subscribe(fmt.Sprint("large-", i), member("", fmt.Sprintf("%08000d", i))), "", nil)
	}
	f.Consumers.Sync(f.Subscribe("newest", member("", "c")), "", nil)
	shardtest.Equal(t, "stored kinds", storedKinds(f), "bc")
	if encoded, err := json.Marshal(b.byQueue[f.Queues.Lookup(group)]); err != nil || len(encoded) > maxFilterBytes+1024 {
		t.Errorf("got a binding of %d bytes and the error %v, want about %d", len(encoded), err, maxFilterBytes)
	}
}
