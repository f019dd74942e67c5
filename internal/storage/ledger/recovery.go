package ledger

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

// recovery takes ownership of a ledger. It replays the log, appends a record with a higher epoch
// (the number that increases with each owner), and continues replaying up to that record. The state
// is then complete, because the log rejects the writes of all earlier owners after the epoch
// record.
//
// The log consists of frames, one JetStream message per commit. Records have consecutive numbers,
// called ordinals, so a gap reveals missing records.
type recovery struct {
	store      store
	ledger     string
	owner      string
	now        func() time.Time
	log        *slog.Logger
	acceptLoss bool       // skip unreadable records
	classifier Classifier // may be nil
	preload    *Preload   // may be nil

	mark        []byte // unique value that identifies this recovery's epoch record
	state       *state
	records     []record // reused buffer for the current frame
	nextOrdinal uint64   // ordinal expected next
	lost        uint64   // number of skipped records
	corruptSeq  uint64   // highest sequence with corruption
	gaps        map[gapError]int
	ordinalGap  uint64 // ordinals to skip before the epoch record
	last        uint64 // newest sequence, used if its frame is unreadable
}

// gapError indicates missing records, which were either purged during replay or lost.
type gapError struct {
	want, found uint64 // expected and actual ordinal
	seq         uint64 // sequence of the frame after the gap
}

func (e *gapError) Error() string {
	return fmt.Sprintf("gap in the log: record %d is followed by %d", e.want-1, e.found)
}

// gapConfirmations is how often the same gap must be found before it counts as corruption.
const gapConfirmations = 3

// run returns once this process owns the ledger. If it finds corruption before writing the epoch
// record, it leaves the log unchanged.
func (t *recovery) run(ctx context.Context) error {
	t.mark, t.gaps = []byte(nuid.Next()), map[gapError]int{}
	for isResumed := t.resume(ctx, t.preload); ; isResumed = false {
		var err error
		if !isResumed {
			err = t.replay(ctx)
		}
		if err == nil {
			err = t.acquire(ctx)
		}
		var gap *gapError
		if !errors.As(err, &gap) {
			return err
		}
		// A concurrent purge causes a different gap or none in the next replay. Only lost records
		// cause the same gap repeatedly.
		t.gaps[*gap]++
		if t.gaps[*gap] >= gapConfirmations && !t.acceptLoss {
			return t.missingError(gap)
		}
	}
}

// replay rebuilds the state from the low watermark (the oldest frame that is still needed) to the
// newest frame.
func (t *recovery) replay(ctx context.Context) error {
	t.state, t.nextOrdinal, t.lost = newState(), 1, 0
	t.state.classifier = t.classifier
	newest, err := t.newest(ctx)
	if errors.Is(err, jslog.ErrUnreadable) {
		return t.replayWithoutNewest(ctx, 0, err)
	}
	if err != nil {
		return err
	}
	if newest.Seq == 0 {
		return t.checkTail(ctx, 0)
	}
	h, _, err := decodeFrame(newest.Data)
	if err != nil {
		return t.replayWithoutNewest(ctx, newest.Seq, err)
	}
	t.nextOrdinal = h.lowWatermark
	if err := t.readTo(ctx, max(1, h.lowWatermarkSeq), newest.Seq); err != nil {
		return err
	}
	return t.checkTail(ctx, newest.Seq)
}

// replayWithoutNewest handles an unreadable newest frame. If loss is accepted, it replays from the
// start of the stream, because the low watermark is unknown.
func (t *recovery) replayWithoutNewest(ctx context.Context, seq uint64, cause error) error {
	if err := t.unreadable(jslog.Frame{Seq: seq}, cause); err != nil {
		return err
	}
	t.ordinalGap, t.last = lostOrdinals, seq
	var failed error
	err := t.store.Read(ctx, 1, math.MaxInt, func(s jslog.Frame) bool {
		if s.Seq != seq {
			failed = t.applyFrame(s)
		}
		return failed == nil
	})
	t.corruptSeq = max(t.corruptSeq, t.state.seq)
	return cmp.Or(failed, err)
}

// checkTail checks for sequences that were lost after the ledger's newest frame. They may have
// belonged to this ledger.
func (t *recovery) checkTail(ctx context.Context, newest uint64) error {
	missing, err := t.store.Missing(ctx, newest)
	if err != nil || len(missing) == 0 {
		return err
	}
	last := missing[len(missing)-1]
	d := &CorruptionError{
		Ledger: t.ledger, Seq: missing[0], First: t.nextOrdinal, Last: t.nextOrdinal,
		Detail: fmt.Sprintf("stream sequences %d to %d are missing and may have held this ledger's newest commits", missing[0], last),
	}
	if !t.acceptLoss {
		return d
	}
	t.skip(uint64(len(missing)), last, d)
	t.ordinalGap = lostOrdinals
	return nil
}

func (t *recovery) missingError(gap *gapError) error {
	return &CorruptionError{
		Ledger: t.ledger, Seq: gap.seq, First: gap.want, Last: gap.found - 1, Detail: "the records are missing before this sequence",
	}
}

// readTo applies the frames between the sequences from and to, inclusive. It retries while the log
// appears to end earlier.
func (t *recovery) readTo(ctx context.Context, from, to uint64) error {
	wait := t.store.NewBackoff()
	var failed error
	for attempts := 0; from <= to; attempts++ {
		err := t.store.Read(ctx, from, int(to-from)+2, func(s jslog.Frame) bool {
			if s.Seq > to {
				failed = t.checkOvershoot(s)
				return false
			}
			failed = t.applyFrame(s)
			from, attempts = s.Seq+1, 0
			return failed == nil && from <= to
		})
		if err := cmp.Or(failed, err); err != nil || from > to {
			return err
		}
		if attempts == maxReadAttempts {
			return t.endsEarly(to)
		}
		if err := t.store.Sleep(ctx, wait.NextBackOff()); err != nil {
			return err
		}
	}
	return nil
}

// checkOvershoot handles a frame past the requested range, which means that the requested frames
// are gone.
func (t *recovery) checkOvershoot(s jslog.Frame) error {
	h, _, err := decodeFrame(s.Data)
	if err != nil {
		return t.unreadable(s, err)
	}
	gap := gapError{want: t.nextOrdinal, found: h.first, seq: s.Seq}
	if t.gaps[gap] >= gapConfirmations {
		return nil // the gap is confirmed and the loss is accepted
	}
	return &gap
}

// maxReadAttempts is how often the end of the log is requested, over several seconds, before it is
// considered lost.
const maxReadAttempts = 10

func (t *recovery) endsEarly(to uint64) error {
	if t.acceptLoss {
		t.corruptSeq = to
		return nil
	}
	return &CorruptionError{
		Ledger: t.ledger, Seq: to, First: t.nextOrdinal, Last: t.nextOrdinal,
		Detail: "the stream reports this sequence but does not return its message or those before it",
	}
}

// applyFrame validates and applies the next frame. It changes no state if it returns an error, and
// does not retain the frame's data.
func (t *recovery) applyFrame(s jslog.Frame) error {
	h, records, err := decodeFrame(s.Data)
	if err != nil {
		return t.unreadable(s, err)
	}
	if err := t.checkContinuity(&h, s.Seq); err != nil {
		return err
	}
	list, err := decodeRecords(t.records[:0], records, t.state.intern)
	t.records = list
	if err == nil {
		err = checkRecordCount(&h, list)
	}
	if err != nil {
		return t.unreadable(s, err)
	}
	t.state.begin(&h, s.Seq)
	for i := range list {
		t.state.apply(&list[i])
	}
	t.state.end()
	t.nextOrdinal = h.next()
	return nil
}

// decodeRecords appends a frame's records to list. It reuses the memory of the records beyond the length of list.
func decodeRecords(list []record, records []byte, intern message.Interner) ([]record, error) {
	count := 0
	_ = eachRecord(records, func(uint32, []byte) error { count++; return nil }) // the second pass returns the error
	list = slices.Grow(list, count)
	err := eachRecord(records, func(_ uint32, raw []byte) error {
		list = list[:len(list)+1]
		return list[len(list)-1].decode(raw, intern)
	})
	return list, err
}

func checkRecordCount(h *header, list []record) error {
	n := uint64(0)
	for i := range list {
		n += list[i].ordinals()
	}
	if n != h.count {
		return fmt.Errorf("frame header declares %d records but the frame has %d", h.count, n)
	}
	return nil
}

// checkContinuity verifies that a frame directly follows the previous one. The first frame must
// start at the low watermark named by the newest frame.
func (t *recovery) checkContinuity(h *header, seq uint64) error {
	if h.ledger != t.ledger {
		return &CorruptionError{Ledger: t.ledger, Seq: seq, Detail: fmt.Sprintf("the frame belongs to ledger %q", h.ledger)}
	}
	if h.epoch < t.state.epoch {
		return &CorruptionError{Ledger: t.ledger, Seq: seq, First: h.first, Last: h.next() - 1, Detail: "the records were written by a previous owner after a newer one took over"}
	}
	if h.first < t.nextOrdinal {
		return &CorruptionError{Ledger: t.ledger, Seq: seq, First: h.first, Last: t.nextOrdinal - 1, Detail: "the records are duplicated"}
	}
	if h.first > t.nextOrdinal {
		gap := &gapError{want: t.nextOrdinal, found: h.first, seq: seq}
		if t.gaps[*gap] < gapConfirmations {
			return gap
		}
		lost := h.first - t.nextOrdinal
		if lost >= lostOrdinals {
			lost -= lostOrdinals
		}
		t.skip(lost, seq, t.missingError(gap))
	}
	return nil
}

// unreadable returns the error for a frame that cannot be decoded, or nil if its loss is accepted.
func (t *recovery) unreadable(s jslog.Frame, cause error) error {
	if errors.Is(cause, ErrNewerFormat) {
		return fmt.Errorf("cannot open ledger %s at stream sequence %d: %w", t.ledger, s.Seq, cause)
	}
	d := &CorruptionError{Ledger: t.ledger, Seq: s.Seq, First: t.nextOrdinal, Detail: cause.Error()}
	d.Last = d.First
	if h, _, err := decodeFrame(s.Data); err == nil && h.count > 0 {
		d.First, d.Last = h.first, h.next()-1
	}
	if !t.acceptLoss {
		return d
	}
	t.skip(0, s.Seq, d) // The frame's records are counted as lost at the resulting gap in the ordinals.
	return nil
}

func (t *recovery) skip(n, seq uint64, what error) {
	t.lost += n
	t.corruptSeq = max(t.corruptSeq, seq)
	t.log.Error("skipping corrupt ledger records", "records", n, "error", what)
}

func (t *recovery) newest(ctx context.Context) (jslog.Frame, error) {
	wait := t.store.NewBackoff()
	for {
		newest, err := t.store.Newest(ctx)
		if err == nil || errors.Is(err, jslog.ErrUnreadable) {
			return newest, err
		}
		if ctx.Err() != nil {
			return jslog.Frame{}, errors.Join(context.Cause(ctx), err)
		}
		if err := t.store.Sleep(ctx, wait.NextBackOff()); err != nil {
			return jslog.Frame{}, err
		}
	}
}

// acquire appends the epoch record after the newest frame and replays up to it.
func (t *recovery) acquire(ctx context.Context) error {
	wait := t.store.NewBackoff()
	for {
		newest, err := t.newest(ctx)
		if err != nil && (!t.acceptLoss || !errors.Is(err, jslog.ErrUnreadable)) {
			return err
		}
		if _, _, err := decodeFrame(newest.Data); errors.Is(err, ErrNewerFormat) { // committed after the replay
			return t.unreadable(newest, err)
		}
		if t.isOwnEpochRecord(newest) {
			return t.readTo(ctx, t.state.seq+1, newest.Seq)
		}
		seq, err := t.appendEpoch(ctx, newest)
		if err == nil {
			return t.readTo(ctx, t.state.seq+1, seq)
		}
		t.updateLastSeq(err)
		if err := t.store.Sleep(ctx, wait.NextBackOff()); err != nil {
			return err
		}
	}
}

// isOwnEpochRecord reports whether s holds this recovery's epoch record, whose acknowledgment may
// have been lost.
func (t *recovery) isOwnEpochRecord(s jslog.Frame) bool {
	_, records, err := decodeFrame(s.Data)
	if err != nil {
		return false
	}
	found := false
	_ = eachRecord(records, func(_ uint32, raw []byte) error { // A malformed record is not this recovery's epoch record.
		r, err := decodeRecord(raw, message.NoIntern)
		found = found || err == nil && r.kind == kindEpoch && bytes.Equal(r.value, t.mark)
		return err
	})
	return found
}

// updateLastSeq takes the newest sequence from a *jslog.FencedError.
func (t *recovery) updateLastSeq(err error) {
	if f, ok := errors.AsType[*jslog.FencedError](err); ok {
		t.last = f.Last
	}
}

// appendEpoch appends the epoch record. It also creates the ledger's random secret if the ledger
// has none.
func (t *recovery) appendEpoch(ctx context.Context, newest jslog.Frame) (uint64, error) {
	h, expected := t.header(newest)
	records := []record{{kind: kindEpoch, name: t.owner, value: t.mark}}
	if expected == 0 || t.acceptLoss && t.state.secret.at == nil {
		records = append(records, *newSecretRecord())
	}
	h.count = uint64(len(records))
	frame := appendFrameHeader(nil, &h)
	for i := range records {
		frame = appendRecord(frame, &records[i])
	}
	return t.store.Append(ctx, expected, sealFrame(frame))
}

// lostOrdinals is how many ordinals, or sequence numbers of transfers to other ledgers, are skipped
// after data loss. The lost records may have used an unknown number of them, and none may be
// reused.
const lostOrdinals = 1 << 20

// header returns the header and expected sequence for the frame after newest. It reuses the low
// watermark of newest, which remains valid.
func (t *recovery) header(newest jslog.Frame) (h header, expected uint64) {
	if newest.Seq > 0 {
		if old, _, err := decodeFrame(newest.Data); err == nil {
			h = header{
				level: old.level, ledger: t.ledger, epoch: old.epoch + 1, first: old.next() + t.ordinalGap, time: old.time, lead: old.lead,
				lowWatermark: old.lowWatermark, lowWatermarkSeq: old.lowWatermarkSeq, live: old.live,
			}
			h.advanceTime(t.now())
			return h, newest.Seq
		}
	}
	h = header{ledger: t.ledger, epoch: t.state.epoch + 1, first: t.nextOrdinal + t.ordinalGap, lowWatermark: 1, time: t.state.time, lead: t.state.clock.lead}
	h.advanceTime(t.now())
	if f := t.state.frames.lowWatermark(); f != nil {
		h.lowWatermark, h.lowWatermarkSeq = f.first, f.seq
	}
	return h, t.last
}
