package delivery

import "github.com/waybill-mq/waybill/services/router/internal/stores"

// WouldRepeat reports whether a handler would run again if the router restarted now. A remote broker requeues a message
// when its consumer disconnects, and a stopping worker cannot report its outcomes to the shard's next owner. All other
// deliveries continue; see Recovery.
func (tr *Tracker) WouldRepeat() bool {
	if tr.unrecorded.Load() > 0 {
		return true
	}
	for d := range tr.running() {
		if stores.IsRemote(d.Entry) || d.Consumer.Draining || d.Consumer.Removed {
			return true
		}
	}
	return false
}
