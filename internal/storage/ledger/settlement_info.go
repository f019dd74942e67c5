package ledger

import (
	"time"

	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// Worker identifies a worker that settles entries, that is, finishes queued messages so that the
// ledger removes them. The ledger compares workers by pointer.
type Worker struct {
	ID, Name string
}

// settledBy holds the worker that settled an entry and its processing time. The zero value means
// unknown.
type settledBy struct {
	worker *Worker
	took   time.Duration
}

// settledByBytes is an upper bound on the encoded size of a settledBy, excluding the worker's ID
// and name.
const settledByBytes = 16

// SetSettledBy records the worker that settled e and its processing time, for the message's
// history. It must directly follow the call to Settle for e, and has no effect otherwise.
func (l *Ledger) SetSettledBy(e *Entry, worker *Worker, took time.Duration) {
	k := len(l.stage.batches)
	if k == 0 || worker == nil {
		return
	}
	b := l.stage.batches[k-1]
	for i := range b.settled {
		s := &b.settled[i]
		if n := len(s.entries); n > 0 && s.entries[n-1] == e {
			s.workers[n-1] = settledBy{worker, took}
			b.extraBytes += settledByBytes
			if n == 1 || s.workers[n-2].worker != worker {
				b.extraBytes += len(worker.ID) + len(worker.Name)
			}
			return
		}
	}
}

// SetCanceledBy records the operator who canceled e, for the message's history. It must directly follow
// the call to Settle that discards e. No worker discards an entry, so the operator takes the worker's place.
func (l *Ledger) SetCanceledBy(e *Entry, actor string) {
	l.SetSettledBy(e, &Worker{Name: actor}, 0)
}

// settlementInfo is the stored form of the workers and processing times in a settle record, which
// lists the keys of the entries that it removes. Each worker is listed once.
type settlementInfo struct {
	workers []Worker
	runs    []uint64 // pairs of key count and 1-based index into workers; index 0 means unknown
	took    []uint64 // milliseconds per key; nil if all are 0
}

// newSettlementInfo run-length encodes workers. It returns nil if no worker is known.
func newSettlementInfo(workers []settledBy) *settlementInfo {
	e := &settlementInfo{}
	places := map[*Worker]uint64{nil: 0}
	timed := false
	for i, one := range workers {
		place, known := places[one.worker]
		if !known {
			e.workers = append(e.workers, *one.worker)
			place = uint64(len(e.workers))
			places[one.worker] = place
		}
		if i == 0 || workers[i-1].worker != one.worker {
			e.runs = append(e.runs, 0, place)
		}
		e.runs[len(e.runs)-2]++
		timed = timed || one.took >= time.Millisecond
	}
	if len(e.workers) == 0 {
		return nil
	}
	if timed {
		e.took = make([]uint64, len(workers))
		for i, one := range workers {
			e.took[i] = uint64(max(one.took, 0) / time.Millisecond)
		}
	}
	return e
}

// lookup returns the worker and processing time of the record's i-th key. The worker is zero if
// unknown.
func (e *settlementInfo) lookup(i int) (w Worker, took time.Duration) {
	if e == nil {
		return w, 0
	}
	if i < len(e.took) {
		took = time.Duration(e.took[i]) * time.Millisecond
	}
	left := uint64(i)
	for runs := e.runs; len(runs) >= 2; runs = runs[2:] {
		if left >= runs[0] {
			left -= runs[0]
			continue
		}
		if place := runs[1]; place > 0 && place <= uint64(len(e.workers)) {
			w = e.workers[place-1]
		}
		return w, took
	}
	return w, took
}

func appendSettlementInfo(b []byte, e *settlementInfo) []byte {
	if e == nil {
		return b
	}
	for i := range e.workers {
		var start int
		b, start = pbwire.BeginNested(b, 15)
		b = pbwire.AppendString(b, 1, e.workers[i].ID)
		b = pbwire.AppendString(b, 2, e.workers[i].Name)
		b = pbwire.EndNested(b, start)
	}
	b = pbwire.AppendVarints(b, 16, e.runs)
	return pbwire.AppendVarints(b, 17, e.took)
}

// decode decodes the current field of f, which must belong to the settlement info.
func (e *settlementInfo) decode(f *pbwire.Reader) {
	switch f.Num {
	case 15:
		var w Worker
		g := pbwire.NewReader(f.Slice())
		for g.Next() {
			switch g.Num {
			case 1:
				w.ID = string(g.Slice())
			case 2:
				w.Name = string(g.Slice())
			}
		}
		if g.Err != nil {
			f.Fail(g.Err)
		}
		e.workers = append(e.workers, w)
	case 16:
		e.runs = f.Uints(e.runs)
	case 17:
		e.took = f.Uints(e.took)
	}
}
