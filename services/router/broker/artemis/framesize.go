//go:build !no_artemis

package artemis

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Since 2.58, an acceptor limits the size of a frame. The broker reveals the limit only in its refusal, which ends the
// connection and does not name the frame. The driver finds that frame by its size, and remembers the limit.

// defaultMaxFrame is the default of the acceptor's stompMaxFrameSize, in bytes.
const defaultMaxFrame = 1 << 20

// frameSizeError is the broker's refusal of a frame that has more than limit bytes.
type frameSizeError struct{ limit int }

func (e frameSizeError) Error() string {
	return fmt.Sprintf("a frame exceeds the acceptor's limit of %d bytes", e.limit)
}

var frameTooLarge = regexp.MustCompile(`^AMQ339042\D+(\d+) bytes`)

// parseFrameSize returns the frameSizeError in an ERROR frame, or nil.
func parseFrameSize(f *frame.Frame) error {
	if m := frameTooLarge.FindStringSubmatch(f.Header.Get(frame.Message)); m != nil {
		if limit, err := strconv.Atoi(m[1]); err == nil {
			return frameSizeError{limit}
		}
	}
	return nil
}

// receiptBytes bounds the receipt header, together with a following heartbeat, which the broker counts too.
const receiptBytes = 40

// frameSize returns an upper bound of the bytes that the broker counts for f. It is at most receiptBytes too high.
func frameSize(f *frame.Frame) int {
	n := len(f.Command) + len("\n\n\x00") + len(f.Body) + receiptBytes
	for i := range f.Header.Len() {
		if name, value := f.Header.GetAt(i); name != frame.Receipt {
			n += escapedSize(name) + escapedSize(value) + len(":\n")
		}
	}
	return n
}

func escapedSize(text string) int {
	n := len(text)
	for i := range len(text) {
		switch text[i] {
		case '\\', ':', '\n', '\r':
			n++
		}
	}
	return n
}

// checkFrameSize returns PAYLOAD_TOO_LARGE if f exceeds the limit that the broker has revealed.
func (b *Broker) checkFrameSize(f *frame.Frame) error {
	if limit := int(b.maxFrame.Load()); limit > 0 && frameSize(f) > limit {
		return b.tooLargeError(limit)
	}
	return nil
}

// explainFrameSize records the limit and returns PAYLOAD_TOO_LARGE if err is a frameSizeError. Otherwise it returns nil.
func (b *Broker) explainFrameSize(err error) error {
	e, ok := errors.AsType[frameSizeError](err)
	if !ok {
		return nil
	}
	b.maxFrame.Store(int64(e.limit))
	return b.tooLargeError(e.limit)
}

func (b *Broker) tooLargeError(limit int) error {
	return b.Errorf(protocol.CodePayloadTooLarge, "did not store the message, which exceeds %d bytes together with its headers; "+
		"raise stompMaxFrameSize on the acceptor, configure a blob store, or publish a reference to the data", limit)
}
