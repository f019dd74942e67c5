package ledger

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// DefaultSlack is the default number of bytes by which a service's streams may exceed twice their
	// live size.
	DefaultSlack = 64 << 20
	// slackDivisor limits the slack to a fraction of the storage capacity when that capacity is
	// small.
	slackDivisor = 16
	// frameSlack is the number of small frames (log messages, one per commit) that a service's streams may
	// hold. A message published on its own takes a whole frame, and each frame costs memory and
	// recovery time.
	frameSlack = 100_000
	smallFrame = 64 << 10 // bytes
	// DefaultSweepInterval is the default interval between checks of a stream's size.
	DefaultSweepInterval = 2 * time.Second
	// idleSkips is the number of sweeps that are skipped after one has found the stream unchanged and
	// small enough. It limits the requests of an idle mesh, and applies only with ample storage.
	idleSkips = 2
	// Consecutive sweeps of more than slowSweep are followed by a pause of slowSweepPause. The requests of all
	// compactors would otherwise occupy an overloaded server, and delay the renewal of leases.
	slowSweep      = 2 * time.Second
	slowSweepPause = 15 * time.Second
	// firstStepDivisor selects the oldest part of a stream with much live data, which is rewritten before half of the stream
	// is. That suffices if entries leave in the order of their arrival, as results do.
	firstStepDivisor = 16
	// sweepsPerSlack limits the triggered sweeps during the writing of as many bytes as the slack.
	sweepsPerSlack = 8
	// minSlack and minSweepInterval are the lower bounds that apply when NATS has very little
	// storage.
	minSlack         = 256 << 10
	minSweepInterval = 50 * time.Millisecond
)

// Compactor limits the size of a stream of ledgers. When the stream exceeds twice its live size
// plus its share of Slack, or holds too many small frames, the Compactor makes the local ledgers rewrite its
// oldest part. It truncates the stream at the lowest low watermark of all its ledgers, where a low
// watermark is the oldest sequence that a ledger still needs. Each process runs one Compactor per
// stream. Concurrent Compactors are safe because low watermarks only increase.
type Compactor struct {
	// Conn may be any connection. Stream is the name of the stream that holds the ledgers.
	Conn   *nats.Conn
	Stream string
	// LocalLedgers returns the ledgers that are open in this process.
	LocalLedgers func() []Compactable
	// Size, if set, returns the stream's frame count and bytes at the start of each sweep. It lets the
	// caller use the same JetStream request for its own checks.
	Size func(ctx context.Context) (frames, bytes int64, err error)
	// Slack is in bytes. The default is DefaultSlack.
	Slack int64
	// Streams is the number of streams that share Slack, and the allowance of small frames, in equal
	// parts. The default is 1.
	Streams int
	// Interval is the time between sweeps. The default is DefaultSweepInterval, reduced in
	// proportion to Slack because a small store fills sooner.
	Interval time.Duration
	Logger   *slog.Logger // nil discards logs
	// Throttle, if set, paces incoming transfers from other ledgers. When Slack is below
	// DefaultSlack, the Compactor refills the throttle's byte allowance after each sweep.
	Throttle *Throttle
	// Trigger, if set, starts sweeps between the intervals.
	Trigger *SweepTrigger
	// HoldBlocks, if set, keeps the stream's files open during a purge, which then blocks writes only briefly.
	HoldBlocks func(stream string) (release func())

	headroom int64  // the bytes by which the last sweep found the stream below its limit, or a lower bound
	bytes    int64  // the result of Size at the last sweep
	idle     bool   // the last sweep found the stream unchanged and within its slack
	behind   bool   // the last sweep left the stream oversized
	target   uint64 // the sequence up to which the current compaction rewrites

	heldUntil atomic.Pointer[time.Time] // nil if HoldCompaction was never called
}

const (
	subjectHold = wire.SubjectEvent + "ledger.hold"
	holdTime    = 15 * time.Second
)

// HoldCompaction suspends every running Compactor of the mesh for 15 s, so that a reader can copy the
// streams. The reader must repeat the call until it has finished. The hold is best effort: it does not
// stop a sweep that is in progress, so the reader must still detect purged frames, as Cut does.
func HoldCompaction(conn *nats.Conn) error { return conn.Publish(subjectHold, nil) }

func (j *Compactor) hold(now time.Time) {
	until := now.Add(holdTime)
	j.heldUntil.Store(&until)
}

func (j *Compactor) isHeld(now time.Time) bool {
	until := j.heldUntil.Load()
	return until != nil && now.Before(*until)
}

// Compactable is an open ledger that can be compacted. *Running implements it.
type Compactable interface {
	Compact(target uint64)
}

// Run sweeps periodically until ctx ends. It logs errors and retries at the next interval.
func (j *Compactor) Run(ctx context.Context) {
	log, every := cmp.Or(j.Logger, slog.New(slog.DiscardHandler)), j.Interval
	if every == 0 {
		every = max(minSweepInterval, DefaultSweepInterval*time.Duration(min(j.slack(), DefaultSlack))/DefaultSlack)
	}
	if sub, err := j.Conn.Subscribe(subjectHold, func(*nats.Msg) { j.hold(time.Now()) }); err == nil {
		defer sub.Unsubscribe() //nolint:errcheck // like Subscribe, it fails only if the connection is closed
	}
	t := time.NewTicker(every)
	defer t.Stop()
	trigger := cmp.Or(j.Trigger, NewSweepTrigger())
	for skipped, isSlow := 0, false; ; {
		select {
		case <-ctx.Done():
			return
		case <-trigger.due:
		case <-t.C:
			if j.idle && j.slack() >= DefaultSlack && skipped < idleSkips {
				skipped++
				continue
			}
		}
		skipped = 0
		began := time.Now()
		if err := j.Sweep(ctx); err != nil && ctx.Err() == nil {
			log.Warn("failed to compact stream", "stream", j.Stream, "error", err)
		}
		trigger.reset(max(j.headroom, j.share(DefaultSlack)/sweepsPerSlack))
		if j.Throttle != nil && j.slack() < DefaultSlack {
			j.Throttle.refill(time.Now(), j.share(j.slack()), j.behind)
		}
		wasSlow := isSlow
		isSlow = time.Since(began) > slowSweep
		if wasSlow && isSlow && j.slack() >= DefaultSlack { // small storage cannot wait
			mesh.Sleep(ctx, slowSweepPause)
		}
	}
}

// Sweep checks the stream once, truncating it and triggering compaction as needed.
func (j *Compactor) Sweep(ctx context.Context) error {
	if j.isHeld(time.Now()) {
		j.behind = false // transfers must not be throttled while the stream cannot shrink
		return nil
	}
	wasBehind := j.behind
	j.idle, j.behind = false, false
	if j.Size != nil {
		frames, bytes, err := j.Size(ctx)
		unchanged := bytes == j.bytes
		j.bytes, j.headroom = bytes, j.share(j.slack())-bytes
		if err != nil || !j.exceedsSlack(frames, bytes, 0) {
			j.idle = unchanged && err == nil
			return err
		}
	}
	s, err := jslog.StreamInfo(ctx, j.Conn, j.Stream, ">")
	if err != nil || !j.exceedsSlack(s.Messages, s.Bytes, 0) {
		return err
	}
	return j.shrink(ctx, s, wasBehind)
}

// shrink truncates a stream that exceeds its slack, and starts a rewrite if it stays oversized. wasBehind reports
// whether the previous sweep left it oversized.
func (j *Compactor) shrink(ctx context.Context, s jslog.StreamState, wasBehind bool) error {
	// The low watermarks are read after the stream's last sequence, and the purge never goes beyond
	// that sequence.
	live, watermark, err := j.readWatermarks(ctx, s, jslog.NewestOnReplica)
	oversized := func() bool { return j.exceedsSlack(s.Messages, s.Bytes, live) }
	shouldPurge := func() bool { return watermark > s.First && (oversized() || s.First < j.target) }
	// Only a purge needs the leader's frames. Reading them at every sweep would delay the leader's other API requests,
	// such as those that renew leases.
	if err != nil || shouldPurge() {
		if live, watermark, err = j.readWatermarks(ctx, s, jslog.NewestOf); err != nil {
			return err
		}
	}
	// Truncating needs no free space and may make a rewrite unnecessary, so it comes first.
	if shouldPurge() {
		if err := j.purge(ctx, watermark); err != nil {
			return err
		}
		if s, err = jslog.StreamInfo(ctx, j.Conn, j.Stream, ">"); err != nil {
			return err
		}
	}
	j.headroom = 2*live + j.share(j.slack()) - s.Bytes
	if j.behind = oversized(); !j.behind {
		return nil
	}
	// The target stays until every ledger has reached it. Otherwise one stalled ledger
	// would make the others rewrite their data repeatedly without freeing any space.
	if s.First >= j.target || j.target > s.Last+1 {
		divisor := uint64(2)
		if !wasBehind && live > j.share(j.slack()) {
			divisor = firstStepDivisor
		}
		j.target = s.First + (s.Last-s.First)/divisor + 1
	}
	for _, l := range j.LocalLedgers() {
		l.Compact(j.target)
	}
	return nil
}

func (j *Compactor) purge(ctx context.Context, before uint64) error {
	if j.HoldBlocks != nil {
		defer j.HoldBlocks(j.Stream)()
	}
	return jslog.Purge(ctx, j.Conn, j.Stream, before)
}

// SlackForCapacity returns the slack of one service when all logs together may occupy
// capacity bytes.
func SlackForCapacity(capacity int64) int64 {
	return min(DefaultSlack, max(minSlack, capacity/slackDivisor))
}

// MeasureSlack returns the slack for the storage of NATS, or DefaultSlack if the
// storage cannot be measured.
func MeasureSlack(ctx context.Context, nc *nats.Conn, log *slog.Logger) int64 {
	space, err := (&jslog.SpaceProbe{Conn: nc, Logger: log}).Measure(ctx)
	if err != nil {
		if ctx.Err() == nil {
			log.Warn("failed to measure NATS storage; using the default compaction threshold", "error", err)
		}
		return DefaultSlack
	}
	return SlackForCapacity(jslog.Capacity(space))
}

// exceedsSlack reports whether a stream with the given live bytes needs compaction.
func (j *Compactor) exceedsSlack(frames, bytes, live int64) bool {
	return frames > j.share(frameSlack)+bytes/smallFrame || bytes > 2*live+j.share(j.slack())
}

// share returns this stream's part of an allowance for all of the service's streams.
func (j *Compactor) share(total int64) int64 { return total / int64(max(j.Streams, 1)) }

func (j *Compactor) slack() int64 { return cmp.Or(j.Slack, DefaultSlack) }

// newestReader returns the newest frame of a subject in a stream.
type newestReader func(ctx context.Context, conn *nats.Conn, stream, subject string) (jslog.Frame, error)

// readWatermarks reads the newest frame of each ledger in the stream and returns their total live
// size and the lowest sequence that is still needed.
func (j *Compactor) readWatermarks(ctx context.Context, s jslog.StreamState, read newestReader) (live int64, watermark uint64, err error) {
	watermark = s.Last
	for subject := range s.Subjects {
		newest, err := read(ctx, j.Conn, j.Stream, subject)
		if err != nil {
			return 0, 0, err
		}
		if newest.Seq == 0 {
			continue
		}
		h, _, err := decodeFrame(newest.Data)
		if err != nil {
			return 0, 0, fmt.Errorf("sequence %d on %s: %w", newest.Seq, subject, err)
		}
		live += int64(h.live)
		watermark = min(watermark, h.lowWatermarkSeq)
	}
	return live, watermark, nil
}
