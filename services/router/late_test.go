//go:build integration

package router_test

import (
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestLateFollowUp_IsDeadLetteredOnceAfterCrashAtAnyCommit(t *testing.T) { //nolint:tparallel // each case starts a mesh
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", withOneShard)
	parents := f.startWorker(queueOf("first"), nil)
	f.mustPublish("first")
	parent := parents.next()
	parents.finish(parent, nil)
	f.awaitEmpty("first")
	before, token := len(f.readLog()), parent.Reply[strings.LastIndex(parent.Reply, ".")+1:]
	reply, err := f.nc.RequestMsgWithContext(f.timeoutContext(), &nats.Msg{
		Subject: clientwire.PublishQueueSubject(splitRoute("item")),
		Header:  nats.Header{clientwire.HeaderLate: {clientwire.LateItem}, clientwire.HeaderParent: {token}},
	})
	f.must(err)
	if refusal := protocol.ParseErrorBody(reply.Data); refusal != nil {
		t.Fatal(refusal)
	}
	f.awaitEmpty("item")
	frames := f.readLog()
	for cut := before + 1; cut <= len(frames); cut++ {
		t.Run(strconv.Itoa(cut), func(t *testing.T) {
			f := newFixture(t)
			f.restoreLog(frames[:cut])
			f.startRouter("b", withOneShard)
			f.startWorker(queueOf("item"), nil).acknowledgeAll()
			if got := f.awaitEmpty("item").Counters; got[wire.CountDeadLettered] != got[wire.CountPublished] || got[wire.CountAcknowledged] != 0 {
				t.Errorf("got the counters %v, want a dead letter for the stored message, and no delivery", got)
			}
		})
	}
}
