package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
)

// mismatch is a contradiction between two ledgers about their handovers (numbered message
// transfers). It means that one of the logs was restored or truncated to an older state than the other.
type mismatch struct {
	pairID
	// number is a handover that one ledger has completed and the other has no record of.
	number uint64
	// senderIsOlder is true if the sender would assign number again, and the receiver would then drop
	// that message as a repeat. Otherwise the message with that number is in neither ledger.
	senderIsOlder bool
	watermark     uint64 // the sender has finished all lower numbers
}

func (m mismatch) olderLedger() string {
	if m.senderIsOlder {
		return m.from
	}
	return m.to
}

func (m mismatch) corruptionError() *CorruptionError {
	detail := fmt.Sprintf("its log is older than that of %s, which has finished transferring message number %d to it, so transferred messages are missing", m.from, m.number)
	if m.senderIsOlder {
		detail = fmt.Sprintf("its log is older than that of %s, which has received message number %d from it and would drop new messages as repeats", m.to, m.number)
	}
	return &CorruptionError{
		Ledger: m.olderLedger(),
		Detail: detail + " (stream snapshots taken at different times cause this; waybill backup and waybill restore keep all streams consistent)",
	}
}

// mismatches returns the contradictions that no shorter prefix can resolve, because they involve the
// frames up to each Range.Start.
func (c *Cut) mismatches(ends prefixes) []mismatch {
	var all []mismatch
	for id, p := range c.pairs {
		received := slices.Max(append(slices.Collect(maps.Keys(p.received.seen)), p.received.low-1))
		if !p.isDecided(received, ends) {
			all = append(all, mismatch{pairID: id, number: received, senderIsOlder: true})
		}
		done := p.sent
		for p.open[done] {
			done--
		}
		// The first handover after an accepted loss skips lostOrdinals numbers.
		skipped := done < p.sent && done >= received+lostOrdinals
		if !skipped && !p.isAccepted(done, ends) {
			watermark := slices.Min(append(slices.Collect(maps.Keys(p.open)), p.sent+1))
			all = append(all, mismatch{pairID: id, number: done, watermark: watermark})
		}
	}
	slices.SortFunc(all, func(a, b mismatch) int { return cmp.Or(cmp.Compare(a.from, b.from), cmp.Compare(a.to, b.to)) })
	return all
}

// checkReadBytes is the size of one read of HandoverCheck.
const checkReadBytes = 1 << 20

// HandoverCheck verifies that all ledgers of a mesh agree on the messages transferred between them.
// Logs that were restored from snapshots taken at different times do not.
type HandoverCheck struct {
	Conn *nats.Conn
	// Streams maps each ledger of the mesh to its stream. It omits ledgers whose stream does not exist.
	Streams map[string]string
	// AcceptLoss makes the ledgers agree instead of returning an error. Messages that are in neither
	// ledger stay lost, and those in both are delivered twice.
	AcceptLoss bool
	Logger     *slog.Logger
}

// Run reads every stream once and returns a *CorruptionError if two ledgers disagree. The ledgers may
// be in use. Run leaves damage within a single log to Open, which reports its exact location.
func (h HandoverCheck) Run(ctx context.Context) error {
	streams := slices.Compact(slices.Sorted(maps.Values(h.Streams)))
	scans := 0
	cut, complete, err := scanStreams(func() ([]Range, error) {
		scans++
		return jswait.Ensure(ctx, h.Logger, func(ctx context.Context) ([]Range, error) { return ReadRanges(ctx, h.Conn, streams) })
	}, func(stream string, from uint64) ([]jslog.Message, error) {
		if scans > 1 {
			_ = HoldCompaction(h.Conn) // if it fails, so does the read
		}
		return jswait.Ensure(ctx, h.Logger, func(ctx context.Context) ([]jslog.Message, error) {
			return jslog.ReadFrames(ctx, h.Conn, stream, from, checkReadBytes)
		})
	}, h.AcceptLoss)
	if err != nil {
		return err
	}
	if !h.AcceptLoss && (!complete || cut.damage() != nil) { // only an instance that has passed this check purges a stream
		h.Logger.Debug("skipping the comparison of message transfers between shards, because a log is damaged or was compacted meanwhile")
		return nil //nolint:nilerr // Open reports the damage with its location
	}
	for _, m := range cut.mismatches(cut.trim()) {
		if !h.AcceptLoss {
			return m.corruptionError()
		}
		h.Logger.Error("shards disagree about transferred messages; continuing because the loss was accepted", "shard", m.olderLedger(), "error", m.corruptionError().Detail)
		if err := h.repair(ctx, m); err != nil {
			return fmt.Errorf("failed to repair ledger %s: %w", m.olderLedger(), err)
		}
	}
	return nil
}

// scanStreams reads the ranges into a Cut, and reports whether it received every frame. If repeat is
// true, it starts over when a running instance has purged frames in the meantime. Without those frames,
// an unfinished handover can look finished, and its repair would make the receiver drop the message.
func scanStreams(
	readRanges func() ([]Range, error), read func(stream string, from uint64) ([]jslog.Message, error), repeat bool,
) (*Cut, bool, error) {
	ranges, err := readRanges()
	for err == nil {
		cut, complete := &Cut{}, true
		for _, r := range ranges {
			err := cut.Scan(r, func(from uint64) ([]jslog.Message, error) { return read(r.Stream, from) }, func([]jslog.Message) error { return nil })
			if errors.Is(err, ErrIncomplete) {
				complete = false
			} else if err != nil {
				return nil, false, fmt.Errorf("failed to read stream %s: %w", r.Stream, err)
			}
		}
		if complete || !repeat {
			return cut, complete, nil
		}
		before := ranges
		if ranges, err = readRanges(); slices.EqualFunc(before, ranges, func(a, b Range) bool { return a.First == b.First }) {
			return cut, false, nil // the missing frames are unreadable
		}
	}
	return nil, false, err
}

// repair takes ownership of the older ledger and advances its handover numbers to those of the other.
func (h HandoverCheck) repair(ctx context.Context, m mismatch) error {
	name := m.olderLedger()
	if h.Streams[name] == "" {
		return nil // the ledger's service repeats the check after it has recreated the stream
	}
	t := &recovery{
		store: newNatsStore(h.Conn, h.Streams[name], name, nil), ledger: name, owner: "repair",
		now: time.Now, log: slog.New(slog.DiscardHandler), acceptLoss: true, // Open logs any corruption
	}
	if err := t.run(ctx); err != nil {
		return err
	}
	r := record{kind: kindSender, name: m.to, number: m.number}
	if !m.senderIsOlder {
		w := t.state.receiver(m.from, m.watermark)
		w.add(m.number, m.watermark)
		r = w.record()
	}
	newest, err := t.newest(ctx)
	if err != nil {
		return err
	}
	t.ordinalGap = 0
	header, _ := t.header(newest)
	header.epoch, header.count = t.state.epoch, 1
	_, err = t.store.Append(ctx, t.state.seq, sealFrame(appendRecord(appendFrameHeader(nil, &header), &r)))
	return err
}
