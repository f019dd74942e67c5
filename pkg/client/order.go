package client

import "github.com/waybill-mq/waybill/pkg/protocol"

// FIFO delivers the messages of each group (see MessageGroup) in order, one at a time. Messages
// without a group form a single group. A failed message blocks its group until it is retried, so
// later messages never overtake it. Different groups are handled concurrently, up to the
// Concurrency limit.
//
// A handler that runs past its Timeout blocks its group until it returns, so handlers should honor
// their context.
func FIFO() WorkOption {
	return workFunc(func(o *workOptions) error {
		o.kind = protocol.TypeFIFO
		return nil
	})
}

// Concurrent turns FIFO order off for the queue. Merely omitting the FIFO option is not enough,
// because the queue remembers its ordering. Subscribing fails with CONFLICT while another
// registered subscriber has requested FIFO order.
func Concurrent() WorkOption {
	return workFunc(func(o *workOptions) error {
		o.concurrent = true
		return nil
	})
}

// OnDeadLetter sets how a FIFO queue treats the rest of a group after one of its messages is
// dead-lettered. The default is protocol.DeadLetterContinue.
func OnDeadLetter(what protocol.OnDeadLetter) WorkOption {
	return workFunc(func(o *workOptions) error {
		switch what {
		case protocol.DeadLetterContinue, protocol.DeadLetterBlock, protocol.DeadLetterDivert:
			o.onDeadLetter = what
			return nil
		default:
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid on_dead_letter %q: must be %s, %s or %s", what,
				protocol.DeadLetterContinue, protocol.DeadLetterBlock, protocol.DeadLetterDivert)
		}
	})
}

// MaxPriority enables priorities: messages with a higher Priority are delivered first, and
// priorities above n are treated as n. n must be 1 to 255. A FIFO queue ignores this option.
// If the mesh has a remote broker, Work then returns UNAVAILABLE while no router owns the queue's shard.
func MaxPriority(n int) WorkOption {
	return workFunc(func(o *workOptions) error {
		if n < 1 || n > 255 {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid max_priority %d: must be 1 to 255", n)
		}
		o.maxPriority = uint8(n)
		return nil
	})
}
