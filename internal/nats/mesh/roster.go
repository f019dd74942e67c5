package mesh

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

// Roster remembers the instances that have answered a request which its owner repeats, such as a probe. Once those have
// replied again, Gather returns without Members.Linger. A new instance can be missing from the results until one of its
// replies is that late. The zero value knows no instance. It is safe for concurrent use.
type Roster struct {
	known atomic.Pointer[[]string] // sorted
}

// isComplete reports whether the replies are from exactly the instances in the roster.
func (m *Members[R]) isComplete(replies []R) bool {
	if m.Roster == nil {
		return false
	}
	known := m.Roster.known.Load()
	return known != nil && len(*known) == len(replies) && slices.Equal(*known, m.instancesOf(replies))
}

// remember replaces the instances in the roster.
func (m *Members[R]) remember(replies []R) {
	if m.Roster != nil {
		m.Roster.known.Store(new(m.instancesOf(replies)))
	}
}

// instancesOf returns the sorted instances of the replies. Without Identify, only their number tells rosters apart.
func (m *Members[R]) instancesOf(replies []R) []string {
	instances := make([]string, len(replies))
	for i := 0; i < len(replies) && m.Identify != nil; i++ {
		instances[i] = m.Identify(replies[i])
	}
	slices.Sort(instances)
	return instances
}

// watch ends sub after linger. A further reply until then is from a new instance, so the next request lingers again.
func (r *Roster) watch(sub *nats.Subscription, linger time.Duration) {
	time.AfterFunc(linger, func() {
		if n, _, _ := sub.Pending(); n > 0 {
			r.known.Store(nil)
		}
		_ = sub.Unsubscribe() // fails only if the connection is closed, which also ends the subscription
	})
}
