package ledger

import (
	"context"
	"errors"
	"strconv"
	"time"
)

// store abstracts a ledger's I/O: its log and its handovers to other ledgers. Methods that take a
// context block and are called outside the ledger's goroutine.
type store interface {
	// newest returns the ledger's newest frame according to the stream's leader, with sequence 0 if
	// there is none. It returns errUnreadable if the frame exists but cannot be read.
	newest(ctx context.Context) (storedFrame, error)
	// missing returns the sequences greater than after that were lost from the stream rather than
	// purged. If after is 0, meaning that the ledger has no frame, the result also includes the
	// sequence before the stream's first one, because a purge never removes a ledger's newest
	// frame.
	missing(ctx context.Context, after uint64) ([]uint64, error)
	// read calls f with up to n of the ledger's frames in order, starting at sequence from, until f
	// returns false. It may return nil early, because a replica may not have the newest frames yet.
	read(ctx context.Context, from uint64, n int, f func(storedFrame) bool) error
	// append writes a frame if the ledger's newest frame has the sequence expected, and returns the
	// new sequence. Otherwise it returns a *fencedError. After any other error the frame may have
	// been written, or may still be written later.
	append(ctx context.Context, expected uint64, frame []byte) (uint64, error)
	// publish is an asynchronous append. It calls done at most once, in the ledger's goroutine.
	// frame may be reused after publish returns.
	publish(expected uint64, frame []byte, done func(seq uint64, err error))
	// connectionLost reports whether the acknowledgment of the last publish can no longer arrive.
	connectionLost() bool
	// sendHandover sends a batch to the owner of another ledger and returns the reply. It returns
	// errTooLong if the batch is too large to send.
	sendHandover(ctx context.Context, dest string, batch []byte) ([]byte, error)
	// sleep waits for d. If ctx ends first, it returns the cause.
	sleep(ctx context.Context, d time.Duration) error
	// maxFrame returns the maximum frame size in bytes.
	maxFrame() int
}

// storedFrame is a frame read from the log. Its data may be retained but must not be modified.
type storedFrame struct {
	seq  uint64
	data []byte
}

// errUnreadable indicates that the newest frame exists but JetStream does not return it.
var errUnreadable = errors.New("ledger: the newest frame cannot be read")

// errTooLong indicates that a handover batch exceeds the server's max_payload.
var errTooLong = errors.New("ledger: batch exceeds the NATS payload limit")

// fencedError rejects a frame whose expected sequence is out of date. last is the actual newest
// sequence, or 0 if unknown.
type fencedError struct{ last uint64 }

func (e *fencedError) Error() string {
	return "ledger: write fenced; the newest sequence is " + strconv.FormatUint(e.last, 10)
}
