//go:build !no_artemis

package artemis

import "github.com/go-stomp/stomp/v3/frame"

// recreation returns a request that creates the queue of a destination if it is missing, or nil if the broker does that
// itself. Without auto-create-queues, the broker confirms and drops a message for an address whose queue was deleted.
// A connection therefore writes this request before each batch of messages for the queue.
func (b *Broker) recreation(destination string) *frame.Frame {
	address, ok := b.stripPrefix(destination)
	if _, isManual := b.manual.Load(address); !ok || !isManual {
		return nil
	}
	value, _ := b.used.Load(address)
	isExclusive, isUsed := value.(bool)
	if !isUsed {
		return nil
	}
	f, err := requestFrame(request{resource: onBroker, operation: opCreateQueue, arguments: []any{durableQueue(address, isExclusive), true}})
	if err != nil {
		return nil // not expected: the arguments are constants and a string
	}
	return f
}
