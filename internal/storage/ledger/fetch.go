package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// logPosition locates a record by the stream sequence of its frame (the log message of one commit)
// and its index within the frame. Compaction moves records, so a position must only be used for
// reading.
type logPosition struct {
	seq   uint64
	index uint32
}

// readRequest identifies the part of a record to read for one entry, which is a message in one
// queue.
type readRequest struct {
	logPosition
	nth   uint16 // This is the entry's index among the queues that the record addresses.
	entry int    // caller-defined index of the entry
}

// messageRequest returns the request for the record that holds the entry's message. That record
// also holds the entry's current delivery state (Meta), unless the state was updated later.
func (e *Entry) messageRequest(i int) readRequest {
	return readRequest{logPosition{e.at.seq, e.index}, e.nth, i}
}

// metaRequest returns the request for the record that holds the entry's current Meta.
func (e *Entry) metaRequest(i int) readRequest {
	if x := e.readExtension(); x.metaAt != nil {
		return readRequest{logPosition{x.metaAt.seq, x.metaIndex}, 0, i}
	}
	return e.messageRequest(i)
}

// readRange is a range of n consecutive frames of the ledger, read in one request.
type readRange struct {
	from uint64
	n    int
}

// errFramePurged indicates that a frame is no longer in the log, normally because compaction has
// rewritten its live records.
var errFramePurged = errors.New("ledger: the requested commit is no longer in the log")

// maxReadRange is the maximum number of frames in a readRange.
const maxReadRange = 64

// planReads sorts requests by position and groups nearby frames into ranges. A range may include a
// few frames that were not requested.
func (s *state) planReads(requests []readRequest) []readRange {
	slices.SortFunc(requests, func(a, b readRequest) int {
		return cmp.Or(cmp.Compare(a.seq, b.seq), cmp.Compare(a.index, b.index))
	})
	var list []readRange
	for _, w := range requests {
		if len(list) > 0 {
			last := &list[len(list)-1]
			if n := s.frames.span(last.from, w.seq); n <= last.n+3 && n <= maxReadRange {
				last.n = max(last.n, n)
				continue
			}
		}
		list = append(list, readRange{w.seq, 1})
	}
	return list
}

// fetcher reads records by log position.
type fetcher struct {
	store  store
	ledger string
	bodies *BodyCache
}

// fetch calls f with the content of each request, or fail with a *CorruptionError, errFramePurged
// or the context's error. The content is only valid during the call.
func (t *fetcher) fetch(ctx context.Context, requests []readRequest, runs []readRange, f func(readRequest, content) error, fail func(readRequest, error)) {
	for i, r := range runs {
		n := len(requests)
		if i+1 < len(runs) {
			n = slices.IndexFunc(requests, func(w readRequest) bool { return w.seq >= runs[i+1].from })
		}
		t.fetchRange(ctx, r, requests[:n], f, fail)
		requests = requests[n:]
	}
}

func (t *fetcher) fetchRange(ctx context.Context, r readRange, requests []readRequest, f func(readRequest, content) error, fail func(readRequest, error)) {
	take := func(s jslog.Frame) bool {
		n := 0
		for n < len(requests) && requests[n].seq == s.Seq {
			n++
		}
		if n > 0 {
			t.bodies.putFrame(frameKey{t.ledger, s.Seq}, s.Data)
			t.extract(s, requests[:n], f, fail)
			requests = requests[n:]
		}
		return len(requests) > 0
	}
	// A reader that works through the log usually starts in the frame where its last read ended.
	for ; len(requests) > 0; r.n-- {
		r.from = requests[0].seq
		data := t.bodies.frame(frameKey{t.ledger, r.from})
		if data == nil {
			break
		}
		take(jslog.Frame{Seq: r.from, Data: data})
	}
	if len(requests) == 0 {
		return
	}
	err := t.store.Read(ctx, r.from, r.n, take)
	for _, w := range requests {
		fail(w, cmp.Or(err, errFramePurged))
	}
}

// extract serves the requests that refer to frame s.
func (t *fetcher) extract(s jslog.Frame, requests []readRequest, f func(readRequest, content) error, fail func(readRequest, error)) {
	_, records, err := decodeFrame(s.Data)
	if err == nil {
		err = eachRecord(records, func(i uint32, raw []byte) error {
			for len(requests) > 0 && requests[0].index == i {
				c, err := contentOf(raw, requests[0].nth)
				if err == nil {
					err = f(requests[0], c)
				}
				if err != nil {
					return err
				}
				requests = requests[1:]
			}
			return nil
		})
	}
	if err == nil && len(requests) > 0 {
		err = fmt.Errorf("the stored log frame has no record %d", requests[0].index)
	}
	for _, w := range requests {
		fail(w, &CorruptionError{Ledger: t.ledger, Seq: s.Seq, Detail: err.Error()})
	}
}

// content is the encoded data that a record holds for one entry.
type content struct {
	message []byte // The message is nil in records that only change the delivery state.
	meta    []byte
}

func contentOf(raw []byte, nth uint16) (c content, err error) {
	n := uint16(0)
	f := pbwire.NewReader(raw)
	for f.Next() {
		switch f.Num {
		case 2:
			c.message = f.Slice()
		case 3:
			if n == nth {
				c.meta, err = metaOf(f.Slice())
			}
			n++
		case 7:
			c.meta = f.Slice()
		}
	}
	return c, cmp.Or(err, f.Err)
}

func metaOf(recipient []byte) (meta []byte, err error) {
	f := pbwire.NewReader(recipient)
	for f.Next() {
		if f.Num == 2 {
			meta = f.Slice()
		}
	}
	return meta, f.Err
}
