package liveness

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/admission"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// subjectBatch carries one line, "<qualified worker id> <reconnects>", for each relayed keepalive. For a slow
	// worker, it has a second line with slowMark in place of the number.
	subjectBatch = wire.SubjectEvent + "mesh.keepalives"
	slowMark     = "slow"
	// batchInterval is the minimum time between a relay's batches, unless one reaches maxBatchBytes.
	batchInterval = 500 * time.Millisecond
	maxBatchBytes = 32 << 10
)

// Keepalive is a worker's sign of life.
type Keepalive struct {
	clientwire.Keepalive

	Worker string // qualified id
	// Request is the worker's message. It is nil in a relayed keepalive, which has only Worker, and Reconnects or Slow.
	Request *nats.Msg
}

// Relay passes all keepalives to one service instance. NATS delivers each keepalive to only one router and one
// registry, preferably on the worker's node. Both forward it in a batch to all routers and registries, so one hung
// instance hides no keepalive.
type Relay struct {
	conn    *nats.Conn
	handle  func(Keepalive)
	pending chan struct{}

	mu    sync.Mutex
	batch []byte
}

// NewRelay returns a relay that calls handle, possibly concurrently and several times for one keepalive. The caller
// must call Subscribe and Run.
func NewRelay(conn *nats.Conn, handle func(Keepalive)) *Relay {
	return &Relay{conn: conn, handle: handle, pending: make(chan struct{}, 1)}
}

// Subscribe adds the relay's endpoints to service. All instances of a service must use the same queue group.
func (r *Relay) Subscribe(service *mesh.Service, group string) error {
	return errors.Join(
		service.Listen("relayed-keepalives", subjectBatch, "", r.receiveBatch),
		service.Listen("keepalive", clientwire.SubjectKeepalive+"*", group, r.receive),
	)
}

// Run forwards keepalives until ctx ends.
func (r *Relay) Run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-r.pending:
		case <-ctx.Done():
		}
		r.forward()
		mesh.Sleep(ctx, batchInterval)
	}
}

func (r *Relay) receive(m *nats.Msg) {
	id, err := access.WorkerID(clientwire.UserOfInbox(m.Reply), strings.TrimPrefix(m.Subject, clientwire.SubjectKeepalive))
	k := Keepalive{Worker: id, Request: m}
	if err != nil || admission.Unmarshal(m.Data, &k.Keepalive) != nil {
		return
	}
	r.handle(k)
	r.mu.Lock()
	r.batch = fmt.Appendf(r.batch, "%s %d\n", id, k.Reconnects)
	if k.Slow {
		r.batch = fmt.Appendf(r.batch, "%s %s\n", id, slowMark)
	}
	isFull := len(r.batch) >= maxBatchBytes
	r.mu.Unlock()
	if isFull {
		r.forward()
	}
	mesh.Notify(r.pending)
}

func (r *Relay) forward() {
	r.mu.Lock()
	batch := r.batch
	r.batch = nil
	r.mu.Unlock()
	if len(batch) > 0 {
		_ = r.conn.Publish(subjectBatch, batch) // services probe a worker before they declare it lost
	}
}

func (r *Relay) receiveBatch(m *nats.Msg) {
	for line := range strings.SplitSeq(string(m.Data), "\n") {
		id, number, _ := strings.Cut(line, " ")
		if reconnects, err := strconv.ParseUint(number, 10, 64); err == nil || number == slowMark {
			r.handle(Keepalive{Worker: id, Reconnects: reconnects, Slow: number == slowMark})
		}
	}
}
