package admin

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type auditsByLedger = map[string]*wire.LedgerAudit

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
	meshtest.Reply(t, c, wire.OpReady.Subject, wire.Ready{Shards: shardmap.Names("router", 2)})
	for i := range 2 {
		name := shardmap.Name("router", i)
		ack, err := js.Publish(ctx, shardmap.Subject("router", name), nil)
		noError(t, err)
		meshtest.Reply(t, c, wire.SubjectRouterShard+name+"."+wire.VerbAudit, wire.LedgerAudit{
			Queues: 1, Entries: 3, LowWatermark: ack.Sequence,
			Routes: map[string]wire.AuditRoute{"r": {Owned: 3, Counters: map[string]uint64{wire.CountPublished: 5, wire.CountAcknowledged: 2}}},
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
	type spans = []wire.AuditSpan
	for name, c := range map[string]struct {
		sent, received wire.AuditHandovers
		wantLeft       []int64
	}{
		"all received":      {sent: wire.AuditHandovers{Below: 5}, received: wire.AuditHandovers{Below: 5}},
		"still in handover": {sent: wire.AuditHandovers{Below: 5, Spans: spans{{First: 3, Last: 4}}}, received: wire.AuditHandovers{Below: 3}},
		"two lost":          {wire.AuditHandovers{Below: 6}, wire.AuditHandovers{Below: 2, Spans: spans{{First: 3, Last: 4}}}, []int64{2}},
		"never sent":        {wire.AuditHandovers{Below: 5}, wire.AuditHandovers{Below: 6}, []int64{5}},
	} {
		c.sent.Ledger, c.received.Ledger = "dlq-00", "router-00"
		audits := auditsByLedger{
			"router-00": {Sending: []wire.AuditHandovers{c.sent}},
			"dlq-00":    {Receiving: []wire.AuditHandovers{c.received}},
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
			"router-00": {Routes: map[string]wire.AuditRoute{"r": {InHandover: 1, Counters: map[string]uint64{wire.CountHandoversSent: 5}}}},
			"retry-00": {Routes: map[string]wire.AuditRoute{"r": {Counters: map[string]uint64{
				wire.CountHandoversReceived: c.received, wire.CountWrittenOff: c.writtenOff,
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
	audits := auditsByLedger{"router-00": {Routes: map[string]wire.AuditRoute{"r": {Counters: map[string]uint64{
		wire.CountHandoversSent: 5, wire.CountHandoversReceived: 5, wire.CountMoved: 5,
	}}}}}
	var r Reconciliation
	r.checkRoutes(audits, audits)
	equal(t, "gaps", len(r.Gaps), 0)
}

func TestReconciliation_ErrIsMostSevereResult(t *testing.T) {
	r := Reconciliation{}
	equal(t, "balanced", r.Err(), nil)
	r.checkBrokers(auditsByLedger{"router-00": {OnBrokers: []wire.AuditOnBroker{{Unverified: 1}}}})
	equal(t, "unverified", r.Err(), ErrInconclusive)
	r.Unchecked = []string{"dlq-00"}
	wantError(t, r.Err(), protocol.CodeUnavailable, "did not respond")
	r.checkBrokers(auditsByLedger{"router-00": {OnBrokers: []wire.AuditOnBroker{{Missing: 1}}}})
	equal(t, "missing", r.Err(), ErrMissing)
	r.addGap(Gap{})
	equal(t, "gap", r.Err(), ErrGap)
}
