package admin

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/jslog"
	"github.com/waybill-mq/waybill/internal/layout"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type auditsByLedger = map[string]*protocol.LedgerAudit

func TestReconcile_AuditsEveryLedger(t *testing.T) {
	ctx, c := newClient(t)
	_, err := Reconcile(ctx, c)
	wantError(t, err, protocol.CodeUnavailable, "no responders")
	service, err := mesh.NewService(c, mesh.ServiceOptions{Name: "dlq"})
	noError(t, err)
	defer func() { noError(t, service.Stop(ctx)) }()
	noError(t, jslog.ServeStorage(service))
	_, err = Reconcile(ctx, c)
	wantError(t, err, protocol.CodeUnavailable, "has ever been started")

	js, err := jetstream.New(c)
	noError(t, err)
	_, err = layout.Open(ctx, js, layout.Options{Service: "router", Shards: 2, Memory: true})
	noError(t, err)
	for i := range 2 {
		name := shardmap.Name("router", i)
		ack, err := js.Publish(ctx, shardmap.Subject("router", name), nil)
		noError(t, err)
		meshtest.Reply(t, c, protocol.SubjectRouterShard+name+"."+protocol.VerbAudit, protocol.LedgerAudit{
			Queues: 1, Entries: 3, LowWatermark: ack.Sequence,
			Routes: map[string]protocol.AuditRoute{"r": {Owned: 3, Counters: map[string]uint64{protocol.CountPublished: 5, protocol.CountAcknowledged: 2}}},
		})
	}
	r, err := Reconcile(ctx, c)
	noError(t, err)
	equal(t, "result", r, Reconciliation{
		Balanced: true, At: r.At, Ledgers: 2, Queues: 2, Messages: 6, Gaps: []Gap{}, Unchecked: []string{},
		Routes: []RouteBalance{{Route: "r", Published: 10, Acknowledged: 4, Live: 6}},
	})

	stream, err := js.Stream(ctx, shardmap.StreamName("router", 1))
	noError(t, err)
	noError(t, stream.Purge(ctx))
	r, err = Reconcile(ctx, c)
	noError(t, err)
	if r.Balanced || len(r.Gaps) != 1 || r.Gaps[0].Location != "router-01" {
		t.Errorf("after a purge of the second stream: got %+v, want a gap for its ledger", r)
	}

	noError(t, js.DeleteStream(ctx, shardmap.StreamName("router", 0)))
	r, err = Reconcile(ctx, c)
	noError(t, err)
	if r.Balanced || len(r.Gaps) != 2 {
		t.Errorf("after also deleting the first stream: got %+v, want one gap per ledger", r)
	}
}

func TestCheckHandovers_CompareSenderAndReceiver(t *testing.T) {
	type spans = []protocol.AuditSpan
	for name, c := range map[string]struct {
		sent, received protocol.AuditHandovers
		wantLeft       []int64
	}{
		"all received":      {sent: protocol.AuditHandovers{Below: 5}, received: protocol.AuditHandovers{Below: 5}},
		"still in handover": {sent: protocol.AuditHandovers{Below: 5, Spans: spans{{First: 3, Last: 4}}}, received: protocol.AuditHandovers{Below: 3}},
		"two lost":          {protocol.AuditHandovers{Below: 6}, protocol.AuditHandovers{Below: 2, Spans: spans{{First: 3, Last: 4}}}, []int64{2}},
		"never sent":        {protocol.AuditHandovers{Below: 5}, protocol.AuditHandovers{Below: 6}, []int64{5}},
	} {
		c.sent.Ledger, c.received.Ledger = "dlq-00", "router-00"
		audits := auditsByLedger{
			"router-00": {Sending: []protocol.AuditHandovers{c.sent}},
			"dlq-00":    {Receiving: []protocol.AuditHandovers{c.received}},
		}
		var r Reconciliation
		r.checkHandovers(audits, audits)
		var left []int64
		for _, g := range r.Gaps {
			left = append(left, g.Left)
		}
		equal(t, name, left, c.wantLeft)
	}
}

func TestCheckRoutes_AllowMessagesInHandover(t *testing.T) {
	for name, c := range map[string]struct {
		received, writtenOff uint64
		gaps                 int
	}{
		"one in handover": {received: 4}, "all received": {received: 5},
		"lost": {received: 3, gaps: 1}, "duplicated": {received: 6, gaps: 1}, "written off": {received: 3, writtenOff: 1},
	} {
		audits := auditsByLedger{
			"router-00": {Routes: map[string]protocol.AuditRoute{"r": {InHandover: 1, Counters: map[string]uint64{protocol.CountHandoversSent: 5}}}},
			"retry-00": {Routes: map[string]protocol.AuditRoute{"r": {Counters: map[string]uint64{
				protocol.CountHandoversReceived: c.received, protocol.CountWrittenOff: c.writtenOff,
			}}}},
		}
		var r Reconciliation
		r.checkRoutes(audits, audits)
		equal(t, name, len(r.Gaps), c.gaps)
	}
}

// A router counts a transfer between its ledger and a remote broker as both sent and received. The counters
// must still balance after that broker is retired.
func TestCheckRoutes_IgnoreTransfersFromBrokers(t *testing.T) {
	audits := auditsByLedger{"router-00": {Routes: map[string]protocol.AuditRoute{"r": {Counters: map[string]uint64{
		protocol.CountHandoversSent: 5, protocol.CountHandoversReceived: 5, protocol.CountMoved: 5,
	}}}}}
	var r Reconciliation
	r.checkRoutes(audits, audits)
	equal(t, "gaps", len(r.Gaps), 0)
}

func TestReconciliation_ErrIsMostSevereResult(t *testing.T) {
	r := Reconciliation{}
	equal(t, "balanced", r.Err(), nil)
	r.checkBrokers(auditsByLedger{"router-00": {OnBrokers: []protocol.AuditOnBroker{{Unverified: 1}}}})
	equal(t, "unverified", r.Err(), ErrInconclusive)
	r.Unchecked = []string{"dlq-00"}
	wantError(t, r.Err(), protocol.CodeUnavailable, "did not respond")
	r.checkBrokers(auditsByLedger{"router-00": {OnBrokers: []protocol.AuditOnBroker{{Missing: 1}}}})
	equal(t, "missing", r.Err(), ErrMissing)
	r.addGap(Gap{})
	equal(t, "gap", r.Err(), ErrGap)
}
