package harness

import (
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

// Set changes the mesh's settings.
func (m *Mesh) Set(change config.Overrides) {
	m.t.Helper()
	mustRequest(m, mesh.Sender(wire.OpConfigEdit), wire.ConfigEdit{Change: change.Document().JSON()})
}

// Observer returns the observer (durable topic subscriber) or consumer group that owns a queue, and
// whether the mesh lists one.
func (m *Mesh) Observer(queue string) (info wire.ObserverInfo, listed bool) {
	m.t.Helper()
	page := mustRequest(m, mesh.Sender(wire.OpObservers), wire.ObserversRequest{Queue: queue})
	if len(page.Observers) == 0 {
		return info, false
	}
	return page.Observers[0], true
}

// AwaitObserver waits until an observer or consumer group is in the given state.
func (m *Mesh) AwaitObserver(queue string, state wire.ObserverState) (info wire.ObserverInfo) {
	m.t.Helper()
	Await(m.t, queue+" is "+string(state), func() bool {
		var listed bool
		info, listed = m.Observer(queue)
		return listed && info.State == state
	})
	return info
}

// RemoveObserver removes an observer or consumer group. It does not retry.
func (m *Mesh) RemoveObserver(queue string) (wire.ObserverRemoveReply, error) {
	return requestWithin(m, Timeout, mesh.Sender(wire.OpObserverRemove), wire.ObserverRemoveRequest{Queue: queue})
}
