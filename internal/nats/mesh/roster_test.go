package mesh_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
)

func TestRoster_EndsWaitAndFollowsInstances(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	requester, responder := meshtest.Connect(t, server), meshtest.Connect(t, server)
	_, err := responder.Subscribe("wb.test.who", func(m *nats.Msg) {
		for name := range strings.FieldsSeq(strings.Trim(string(m.Data), `"`)) {
			_ = m.Respond([]byte(`"` + name + `"`))
		}
	})
	if err != nil || responder.Flush() != nil {
		t.Fatal(err)
	}
	var roster mesh.Roster
	gather := func(instances string, expected int, linger time.Duration) string {
		members := mesh.AtLeast[string](expected, meshtest.Timeout)
		members.Linger, members.Roster, members.Identify = linger, &roster, func(name string) string { return name }
		ctx := meshtest.Context(t)
		replies, _, err := mesh.Gather(ctx, requester, "wb.test.who", instances, members)
		if err != nil || ctx.Err() != nil {
			t.Fatalf("got %v and %v, want the replies of %s before the deadline", err, ctx.Err(), instances)
		}
		slices.Sort(replies)
		return strings.Join(replies, " ")
	}
	for _, c := range []struct {
		instances string
		expected  int
		linger    time.Duration
	}{{"a b", 2, time.Millisecond}, {"b a", 1, time.Hour}, {"a c", 2, time.Millisecond}, {"c a", 1, time.Hour}} {
		want := strings.Join(slices.Sorted(strings.FieldsSeq(c.instances)), " ")
		if got := gather(c.instances, c.expected, c.linger); got != want {
			t.Errorf("got the replies %q, want %q", got, want)
		}
	}
	meshtest.Eventually(t, "the results include a new instance that replies last", func() bool {
		return gather("a c d", 1, 50*time.Millisecond) == "a c d"
	})
}

func TestRoster_CountsRepliesThatNameNoInstance(t *testing.T) {
	t.Parallel()
	nc := meshtest.Connect(t, meshtest.Server(t))
	meshtest.Reply(t, nc, "wb.test.who", "")
	meshtest.Reply(t, nc, "wb.test.who", "")
	var roster mesh.Roster
	for _, c := range []struct {
		expected int
		linger   time.Duration
	}{{2, time.Millisecond}, {0, time.Hour}} {
		members, ctx := mesh.AtLeast[string](c.expected, meshtest.Timeout), meshtest.Context(t)
		members.Linger, members.Roster = c.linger, &roster
		if replies, _, err := mesh.Gather(ctx, nc, "wb.test.who", "", members); len(replies) != 2 || err != nil || ctx.Err() != nil {
			t.Errorf("got %d replies, %v and %v, want 2 before the deadline", len(replies), err, ctx.Err())
		}
	}
}
