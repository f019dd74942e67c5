package frame

import (
	"iter"
	"math"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Delivery is one delivery in a frame, a batch of deliveries in one NATS message.
type Delivery struct {
	Subscription string // subscription ID
	Token        []byte // identifies the delivery; last token of the subject for its outcome
	ID           protocol.MessageID
	Attempt      uint32
	Generation   uint32
	MaxRetries   uint32
	TimeoutMs    int64
	Priority     uint8
	Group        string
	Headers      map[string][]string // the publisher's headers
	Body         []byte
	Traced       bool // the traceparent header names the mesh's span for this delivery
	Unsampled    bool // the message has no traceparent and must not be sampled
	StartsTrace  bool // the message's trace is full, so the handler's span should be the root of a linked one
	FIFO         bool // the queue is FIFO, whether or not this subscriber requested it
	KeepsResult  bool // the queue keeps results, so the acknowledgment should include the handler's output
	// Execution is set only for a subscription to all executions.
	Execution string
	// PayloadLimit is the maximum payload size of a follow-up in bytes. Zero means protocol.DefaultMaxPayload.
	PayloadLimit uint32
	// Concurrency, unless it is zero, is the mesh's default for a subscription that has no concurrency of its own. The
	// worker must enforce it, because prefetched deliveries exceed it.
	Concurrency uint32
	// ReportStart requests protocol.SignalStarted, because a worker was lost while it held the message.
	ReportStart bool
	// Prefetched means that the delivery exceeds the subscription's concurrency. The router counts a declined delivery
	// until its outcome arrives, so a delivery that was sent in the meantime has this flag.
	Prefetched bool
	// JoinRoute is set if only a join needs the result. It is the route of that join's message.
	JoinRoute string
}

// Bits of the optional flags that follow the body.
const (
	flagUnsampled = 1 << iota
	flagFIFO
	flagTraced
	flagExecution // the execution follows the flags
	flagKeepsResult
	flagPayloadLimit // the payload limit follows the fields of the lower flags
	flagConcurrency  // the concurrency follows the fields of the lower flags
	flagReportStart
	flagPrefetched
	flagJoinRoute // the route follows the fields of the lower flags
	flagStartsTrace
)

// BeginDeliveries appends the header of a delivery frame to b. All deliveries in the frame belong
// to one shard, which the frame's reply subject names. The epoch is that of the shard's owner.
func BeginDeliveries(b []byte, epoch uint64) []byte {
	w := append(writer(b), version)
	w.number(epoch)
	return w
}

// AppendDelivery appends a delivery to a frame.
func AppendDelivery(b []byte, d *Delivery) []byte {
	w := writer(b)
	start := w.beginItem()
	w.text(d.Subscription)
	w.bytes(d.Token)
	w = append(w, d.ID[:]...)
	w.number(uint64(d.Attempt))
	w.number(uint64(d.Generation))
	w.number(uint64(d.MaxRetries))
	w.number(uint64(d.TimeoutMs))
	w.number(uint64(d.Priority))
	w.text(d.Group)
	w.number(uint64(len(d.Headers)))
	for name, values := range d.Headers {
		w.text(name)
		w.number(uint64(len(values)))
		for _, v := range values {
			w.text(v)
		}
	}
	w.bytes(d.Body)
	flags := d.flags()
	if flags != 0 {
		w.number(flags)
	}
	if d.Execution != "" {
		w.text(d.Execution)
	}
	if flags&flagPayloadLimit != 0 {
		w.number(uint64(d.PayloadLimit))
	}
	if d.Concurrency != 0 {
		w.number(uint64(d.Concurrency))
	}
	if d.JoinRoute != "" {
		w.text(d.JoinRoute)
	}
	w.endItem(start)
	return w
}

func (d *Delivery) flags() uint64 {
	var flags uint64
	if d.Unsampled {
		flags |= flagUnsampled
	}
	if d.FIFO {
		flags |= flagFIFO
	}
	if d.Traced {
		flags |= flagTraced
	}
	if d.StartsTrace {
		flags |= flagStartsTrace
	}
	if d.KeepsResult {
		flags |= flagKeepsResult
	}
	if d.Execution != "" {
		flags |= flagExecution
	}
	if d.PayloadLimit != 0 && d.PayloadLimit != protocol.DefaultMaxPayload {
		flags |= flagPayloadLimit
	}
	if d.Concurrency != 0 {
		flags |= flagConcurrency
	}
	if d.ReportStart {
		flags |= flagReportStart
	}
	if d.Prefetched {
		flags |= flagPrefetched
	}
	if d.JoinRoute != "" {
		flags |= flagJoinRoute
	}
	return flags
}

// Size returns an upper bound on the encoded size of d, in bytes.
func (d *Delivery) Size() int {
	const fixed = 74 // upper bound for the numeric fields and length prefixes
	n := fixed + len(d.Subscription) + len(d.Token) + len(d.ID) + len(d.Group) + len(d.Body) + len(d.Execution) + len(d.JoinRoute)
	for name, values := range d.Headers {
		n += len(name) + 10
		for _, v := range values {
			n += len(v) + 5
		}
	}
	return n
}

// Deliveries decodes a delivery frame. It returns the epoch of the shard's owner and an iterator
// over the deliveries. If the frame is invalid, the iterator ends by yielding ErrMalformed. The
// yielded Delivery is reused between iterations, and its Token and Body alias b.
func Deliveries(b []byte) (epoch uint64, all iter.Seq2[*Delivery, error]) {
	r, err := begin(b)
	if err != nil {
		r = &reader{malformed: true}
	}
	epoch = r.number()
	return epoch, func(yield func(*Delivery, error) bool) {
		if r.malformed {
			yield(nil, ErrMalformed)
			return
		}
		var d Delivery
		for len(r.rest) > 0 {
			err := d.read(&reader{rest: r.bytes()}) // a truncated item is empty, and so malformed
			if !yield(&d, err) || err != nil {
				return
			}
		}
	}
}

// read decodes a delivery into d. It reuses the previous subscription ID if it is unchanged, to
// avoid an allocation.
func (d *Delivery) read(r *reader) error {
	last := d.Subscription
	*d = Delivery{}
	if text := r.bytes(); string(text) == last {
		d.Subscription = last
	} else {
		d.Subscription = string(text)
	}
	d.Token = r.bytes()
	copy(d.ID[:], r.take(uint64(len(d.ID))))
	d.Attempt, d.Generation, d.MaxRetries = r.uint32(), r.uint32(), r.uint32()
	d.TimeoutMs = int64(min(r.number(), math.MaxInt64))
	d.Priority = uint8(min(r.number(), math.MaxUint8))
	d.Group = string(r.bytes())
	if n := r.number(); n > 0 && n <= uint64(len(r.rest)) {
		d.Headers = make(map[string][]string, n)
		for range n {
			name := string(r.bytes())
			d.Headers[name] = r.texts()
		}
	} else if n > 0 {
		r.malformed = true
	}
	d.Body = r.bytes()
	if len(r.rest) > 0 {
		flags := r.number()
		d.Unsampled, d.FIFO, d.Traced = flags&flagUnsampled != 0, flags&flagFIFO != 0, flags&flagTraced != 0
		d.KeepsResult = flags&flagKeepsResult != 0
		d.StartsTrace = flags&flagStartsTrace != 0
		d.ReportStart = flags&flagReportStart != 0
		d.Prefetched = flags&flagPrefetched != 0
		if flags&flagExecution != 0 {
			d.Execution = string(r.bytes())
		}
		if flags&flagPayloadLimit != 0 {
			d.PayloadLimit = r.uint32()
		}
		if flags&flagConcurrency != 0 {
			d.Concurrency = r.uint32()
		}
		if flags&flagJoinRoute != 0 {
			d.JoinRoute = string(r.bytes())
		}
	}
	if r.malformed {
		return ErrMalformed
	}
	return nil
}

func (r *reader) uint32() uint32 { return uint32(min(r.number(), math.MaxUint32)) }

func (r *reader) texts() []string {
	n := r.number()
	if n > uint64(len(r.rest)) {
		r.malformed, r.rest = true, nil
		return nil
	}
	all := make([]string, 0, n)
	for range n {
		all = append(all, string(r.bytes()))
	}
	return all
}
