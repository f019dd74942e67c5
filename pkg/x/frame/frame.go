// Package frame encodes a batch of deliveries, outcomes, publishes or receipts in a single NATS
// message. Workers opt in with clientwire.RegisterRequest.Frames. Other workers receive one message per
// delivery. Publishers may send frames if clientwire.ShardInfo.Frames is set.
//
// A frame starts with a version byte. Numbers are unsigned varints, and strings and byte slices are
// prefixed with their length. Each item is also length-prefixed, so later versions can append
// fields that older readers skip.
package frame

import (
	"cmp"
	"encoding/binary"
	"errors"
	"iter"
	"math"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const version = 1

// ErrMalformed is returned for a frame that cannot be decoded.
var ErrMalformed = errors.New("frame: malformed data or unsupported version")

// writer appends encoded values to a frame.
type writer []byte

// resume returns a writer that appends to the frame b. It starts a new frame if b is empty.
func resume(b []byte) writer {
	if len(b) == 0 {
		return append(b, version)
	}
	return b
}

func (w *writer) number(n uint64) { *w = binary.AppendUvarint(*w, n) }

func (w *writer) text(s string) {
	w.number(uint64(len(s)))
	*w = append(*w, s...)
}

func (w *writer) bytes(b []byte) {
	w.number(uint64(len(b)))
	*w = append(*w, b...)
}

// lengthBytes is the width of an item's length prefix. The varint has a fixed width so that endItem
// can fill it in afterwards, which limits an item to 256 MiB.
const lengthBytes = 4

func (w *writer) beginItem() int {
	*w = append(*w, 0, 0, 0, 0)
	return len(*w)
}

func (w *writer) endItem(start int) {
	n := len(*w) - start
	for i := range lengthBytes {
		b := byte(n>>(7*i)) & 0x7f
		if i < lengthBytes-1 {
			b |= 0x80
		}
		(*w)[start-lengthBytes+i] = b
	}
}

// reader decodes values from a frame. If the data ends early, it sets malformed and all later reads
// return zero values.
type reader struct {
	rest      []byte
	malformed bool
}

func (r *reader) number() uint64 {
	n, size := binary.Uvarint(r.rest)
	if size <= 0 {
		r.malformed, r.rest = true, nil
		return 0
	}
	r.rest = r.rest[size:]
	return n
}

// take returns the next n bytes without copying them.
func (r *reader) take(n uint64) []byte {
	if n > uint64(len(r.rest)) {
		r.malformed, r.rest = true, nil
		return nil
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}

func (r *reader) bytes() []byte { return r.take(r.number()) }

// microseconds reads a duration, and limits it to one year.
func (r *reader) microseconds() time.Duration {
	return time.Duration(min(r.number(), uint64(protocol.MaxDurationMs)*1000)) * time.Microsecond
}

func begin(b []byte) (*reader, error) {
	if len(b) == 0 || b[0] != version {
		return nil, ErrMalformed
	}
	return &reader{rest: b[1:]}, nil
}

// Outcome is the result of one delivery.
type Outcome struct {
	Token   string // last token of the delivery's reply subject
	Outcome protocol.Outcome
	// Text is the error text. A stack after clientwire.StackSeparator is encoded in the place of FollowUps, where a
	// router that does not store stacks ignores it.
	Text string
	// RetryAfterMs is the minimum retry delay that the worker requests after a failure, or the delay of a snooze.
	RetryAfterMs int64
	// FollowUps is a frame of follow-ups, or empty. Only an acknowledgment has them. After decoding, it aliases the
	// outcome frame.
	FollowUps []byte
	// Result is the output of the handler, and ResultSize its length, which exceeds len(Result) if the output is
	// omitted. Result is then empty, or the reason why the output could not be encoded.
	// Only an acknowledgment has them, in the place of Text and RetryAfterMs. Result aliases the frame.
	Result     []byte
	ResultSize int
	// Waited is the time from the delivery's arrival at the worker to the start of its handler, and Ran the time for
	// which it then occupied a concurrency slot. They are encoded in microseconds, and only if Ran is positive. A worker
	// that reports them accepts prefetched deliveries, and obeys Delivery.Concurrency and Delivery.ReportStart.
	Waited, Ran time.Duration
}

// AppendOutcome appends an outcome to the frame b. It starts a new frame if b is empty.
func AppendOutcome(b []byte, o *Outcome) []byte {
	w := resume(b)
	start := w.beginItem()
	text, stack, _ := strings.Cut(o.Text, clientwire.StackSeparator)
	w.text(o.Token)
	isTimed := o.Ran > 0
	switch {
	case o.Outcome != protocol.Acknowledged:
		w.text(string(o.Outcome))
		w.text(text)
		w.number(uint64(max(o.RetryAfterMs, 0)))
	case len(o.FollowUps)+o.ResultSize > 0:
		w.text(string(o.Outcome))
		w.bytes(o.Result)
		w.number(uint64(o.ResultSize))
	case isTimed:
		w = append(w, 0, 0, 0) // an empty outcome is an acknowledgment
	}
	switch {
	case len(o.FollowUps) > 0:
		w.bytes(o.FollowUps)
	case stack != "" && o.Outcome != protocol.Acknowledged:
		w.text(stack)
	case isTimed:
		w.bytes(nil)
	}
	if isTimed {
		w.number(uint64(max(o.Waited.Microseconds(), 0)))
		w.number(uint64(max(o.Ran.Microseconds(), 1)))
	}
	w.endItem(start)
	return w
}

// Outcomes returns an iterator over the outcomes in a frame. If the frame is invalid, the iterator
// ends by yielding ErrMalformed.
func Outcomes(b []byte) iter.Seq2[Outcome, error] { return decodeItems(b, (*reader).outcome) }

func (r *reader) outcome() Outcome {
	o := Outcome{Token: string(r.bytes()), Outcome: protocol.Acknowledged}
	if len(r.rest) > 0 {
		o.Outcome = cmp.Or(protocol.Outcome(r.bytes()), protocol.Acknowledged)
		switch text, number := r.bytes(), r.number(); {
		case o.Outcome != protocol.Acknowledged:
			o.Text, o.RetryAfterMs = string(text), int64(min(number, math.MaxInt64))
		case number > 0:
			o.Result, o.ResultSize = text, int(min(number, math.MaxInt32))
		}
	}
	if len(r.rest) > 0 {
		if followUps := r.bytes(); len(followUps) > 0 {
			o.FollowUps = followUps
		}
	}
	if len(r.rest) > 0 {
		o.Waited, o.Ran = r.microseconds(), r.microseconds()
	}
	if o.Outcome != protocol.Acknowledged && len(o.FollowUps) > 0 {
		o.Text, o.FollowUps = o.Text+clientwire.StackSeparator+string(o.FollowUps), nil
	}
	return o
}

// decodeItems returns an iterator over the items of a frame that has no header after its version. If
// the frame is invalid, the iterator ends by yielding ErrMalformed.
func decodeItems[T any](b []byte, decode func(*reader) T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var none T
		r, err := begin(b)
		if err != nil {
			yield(none, err)
			return
		}
		for it := new(reader); len(r.rest) > 0; {
			it.rest = r.bytes()
			item := decode(it)
			if r.malformed || it.malformed {
				yield(none, ErrMalformed)
				return
			}
			if !yield(item, nil) {
				return
			}
		}
	}
}
