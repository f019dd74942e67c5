package clientwire

import (
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// PublishSlot identifies a message across the attempts to publish it. The message occupies one of its client's slots
// until its last attempt, and a shard remembers only the latest message of each slot. The slot travels at the start
// of the request id (see PublishStamp): =<session>-<index>-<number>-, in hexadecimal.
type PublishSlot struct {
	// Session is a random number that identifies the client.
	Session uint64
	// Index identifies the slot within the session.
	Index uint32
	// Number increases with each message in the slot. 0 means that the publish has no slot.
	Number uint64
}

// Append appends the start of a request id. It appends nothing if s.Number is 0.
func (s PublishSlot) Append(b []byte) []byte {
	if s.Number == 0 {
		return b
	}
	b = append(b, protocol.ReplySlot...)
	for _, field := range [...]uint64{s.Session, uint64(s.Index), s.Number} {
		b = append(strconv.AppendUint(b, field, 16), '-')
	}
	return b
}

// CutPublishSlot splits the request id at the end of a reply subject into its slot, which is zero if it has none, and
// the rest. It returns INVALID_ARGS if the slot is malformed.
func CutPublishSlot(reply string) (slot PublishSlot, rest string, err error) {
	rest, ok := strings.CutPrefix(reply[strings.LastIndexByte(reply, '.')+1:], protocol.ReplySlot)
	if !ok {
		return PublishSlot{}, rest, nil
	}
	next := func(bits int) uint64 {
		text, after, found := strings.Cut(rest, "-")
		n, err := strconv.ParseUint(text, 16, bits)
		rest, ok = after, ok && found && err == nil
		return n
	}
	slot = PublishSlot{Session: next(64), Index: uint32(next(32)), Number: next(64)}
	if !ok || slot.Number == 0 {
		return PublishSlot{}, "", protocol.Errorf(protocol.CodeInvalidArgs,
			"invalid publish slot in the reply subject %q; the message was not stored: start the request id with =<session>-<index>-<number>-, in hexadecimal and with a number above 0", reply)
	}
	return slot, rest, nil
}
