package router_test

import (
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router"
)

// linksTo returns n follow-ups of equal size with different once keys.
func linksTo(route string, n int) (all []frame.FollowUp) {
	for i := range n {
		all = append(all, frame.FollowUp{Route: route, Headers: nats.Header{clientwire.HeaderOnceKey: {strconv.Itoa(100_000 + i)}}})
	}
	return all
}

func TestOnceKeys_FitIntoLargestFrame(t *testing.T) {
	t.Parallel()
	f, route := newFixture(t), strings.Repeat("r", 64)
	f.startRouter("a", nil)
	n := frame.MaxFollowUpsSize(math.MaxInt64) / linksTo(route, 1)[0].Size("e1")
	f.emitFromFirst(linksTo(route, n))
	f.await("the outcome", func() bool { s := f.status(); return s.Published > 1 || s.FailedAttempts > 0 })
	if got := f.status(); got.Published != int64(n+1) {
		t.Errorf("got %+v, want %d follow-ups", got, n)
	}
}

func TestOnceKeys_SuppressedFollowUpsNeedNoQuota(t *testing.T) {
	t.Parallel()
	f, links := newFixture(t), linksTo("page", 8)
	f.startRouter("a", func(o *router.Options) { o.Limits = router.Limits{QueueMessages: 4} })
	pages := f.startSilentWorker("page")
	f.emitFromFirst(links)
	pages.ackAfter(func(m *nats.Msg) { pages.finish(m, nil, links...) })
	f.awaitSuccess(9)
}

func TestOnceField_AcceptsEmptyString(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	f.startWorker(queueOf("page"), func(s *wire.Subscription) { s.OnceField = "path" }).acknowledgeAll()
	f.emitFromFirst(slices.Repeat([]frame.FollowUp{{Route: "page", Body: []byte(`{"path":""}`)}}, 2))
	f.awaitSuccess(2)
}
