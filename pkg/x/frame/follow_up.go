package frame

import (
	"iter"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// FollowUp is a message that a handler emits to a route of its execution. It is stored if and only if the
// handler's acknowledgment is accepted.
type FollowUp struct {
	Route   string
	Headers map[string][]string // those of a publish; each has exactly one value
	Body    []byte
}

// MaxFollowUpsSize returns the limit for the sum of FollowUp.Size over one acknowledgment, on a NATS server with the
// given max_payload. The follow-ups must fit into one commit.
func MaxFollowUpsSize(maxPayload int64) int { return int(min(maxPayload, 4<<20)) / 16 * 15 }

// Size estimates the stored size of f in the given execution, in bytes. It exceeds the size in a frame.
func (f *FollowUp) Size(execution string) int {
	const fixed, perHeader, perOnceKey = 128, 16, 64
	n := fixed + len(execution) + len(f.Route) + len(f.Body)
	for name, values := range f.Headers {
		n += perHeader + len(name) + len(values[0])
	}
	if f.Headers[clientwire.HeaderOnceKey] != nil { // the key has a record of its own
		n += perOnceKey + len(execution) + len(f.Route)
	}
	return n
}

// AppendFollowUp appends f to the frame b. It starts a new frame if b is empty. The encoding is that of a publish,
// with the route in place of the reply subject.
func AppendFollowUp(b []byte, f *FollowUp) []byte {
	return AppendPublish(b, f.Route, f.Headers, f.Body)
}

// FollowUps returns an iterator over the follow-ups in a frame. Body aliases b. If the frame is invalid, the iterator
// ends by yielding ErrMalformed.
func FollowUps(b []byte) iter.Seq2[FollowUp, error] {
	return decodeItems(b, func(r *reader) FollowUp {
		return FollowUp{Route: string(r.bytes()), Headers: r.headers(), Body: r.bytes()}
	})
}
