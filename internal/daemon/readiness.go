package daemon

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// A service checks itself at every startCheckInterval until it is ready, and then at every selfCheckInterval.
	startCheckInterval = 250 * time.Millisecond
	selfCheckInterval  = 5 * time.Second
	// maxSilence is how long a service stays ready without a reply. It exceeds the failover to another NATS server.
	maxSilence = 20 * time.Second
)

// readiness is the state behind a service's --health address. The service must report itself ready once, so that a
// rollout stops at an instance that cannot work. Afterwards it only has to reply: an election or the failure of another
// instance changes the reports of all instances at once, and must not remove them all from a load balancer.
type readiness struct {
	repliedAt atomic.Pointer[time.Time] // nil until the service has been ready
}

// record stores a reply of the service.
func (r *readiness) record(isReady bool) {
	if isReady || r.repliedAt.Load() != nil {
		r.repliedAt.Store(new(time.Now()))
	}
}

// unreadyReason returns "" if the service is ready. running ends when the shutdown begins.
func (r *readiness) unreadyReason(running context.Context) string {
	switch at := r.repliedAt.Load(); {
	case running.Err() != nil:
		return ReasonStopping
	case at == nil:
		return ReasonStarting
	case time.Since(*at) > maxSilence:
		return "not reachable through NATS"
	}
	return ""
}

// monitor checks the instance with the name f.Name until ctx ends.
func (r *readiness) monitor(ctx context.Context, service string, f *Flags) {
	o := f.ConnectOptions()
	o.Name = "waybill-" + service + "-check"
	var nc *nats.Conn
	defer func() { nc.Close() }()
	for interval := startCheckInterval; mesh.Sleep(ctx, interval); {
		if nc == nil || nc.IsClosed() {
			nc, _ = mesh.Connect(ctx, o) // the service logs the failures of its own connections
			continue
		}
		r.check(ctx, nc, service, f.Name)
		if r.repliedAt.Load() != nil {
			interval = selfCheckInterval
		}
	}
}

func (r *readiness) check(ctx context.Context, nc *nats.Conn, service, instance string) {
	ctx, cancel := context.WithTimeout(ctx, selfCheckInterval)
	defer cancel()
	isOwn := func(reply wire.Ready) bool { return reply.Service == service && reply.Instance == instance }
	replies, _, _ := mesh.Gather(ctx, nc, wire.OpReady.Subject, protocol.Empty{}, anyInstance(selfCheckInterval, isOwn)) // an error counts as no reply
	if i := slices.IndexFunc(replies, isOwn); i >= 0 {
		r.record(replies[i].Ready)
	}
}
