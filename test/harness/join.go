package harness

import (
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// AwaitSecondRouter waits until a router that the test has started shares the shards evenly with the
// mesh's own. It returns a handle to the mesh whose queries wait for replies from both routers.
func (m *Mesh) AwaitSecondRouter() *Separate {
	m.t.Helper()
	shared := *m
	shared.instanceCount = func(service string) int {
		if service == "router" {
			return 2
		}
		return 1
	}
	both := &Separate{Mesh: &shared}
	both.AwaitReady()
	return both
}

// Counter returns the sum of a counter over all instances of all services.
func (m *Separate) Counter(counter string) (n uint64) {
	m.t.Helper()
	for _, s := range gather[wire.Stats](m.Mesh, wire.OpStats.Subject, protocol.Empty{}, requestTimeout, m.totalInstances()) {
		n += s.Counters[counter]
	}
	return n
}
