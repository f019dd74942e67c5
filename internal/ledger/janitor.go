package ledger

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// DefaultSlack is by how much a stream may outgrow twice what is live.
	DefaultSlack = 64 << 20
	// slackPart of a small disk is the most.
	slackPart = 16
	// frameSlack is how many small frames a stream may have: a message that is
	// published alone is a frame, and each costs memory, and time at a takeover.
	frameSlack = 100_000
	smallFrame = 64 << 10 // bytes
	// DefaultSweep is how often a stream's size is looked at.
	DefaultSweep = 2 * time.Second
	// minSlack and minSweep apply to the smallest stores.
	minSlack = 256 << 10
	minSweep = 50 * time.Millisecond
)

// Janitor keeps a stream of ledgers short: when it is larger than twice what
// is live and some slack, or of very many small frames, it has the ledgers of this process write forward
// what lies in the older half, and purges the stream behind the lowest floor
// of all its ledgers. Each process runs one for each stream it has ledgers on;
// several do no harm, since floors only rise.
type Compactor struct {
	// Conn is any connection; Stream holds the ledgers.
	Conn   *nats.Conn
	Stream string
	// Locals are the ledgers that are open in this process.
	Locals func() []Forwarder
	// Slack is in bytes; default DefaultSlack.
	Slack int64
	// Every is the time between sweeps. The default is DefaultSweep, reduced in
	// proportion to Slack because a small store fills sooner.
	Every  time.Duration
	Logger *slog.Logger // default none
	// Throttle, if set, is refilled after each sweep when Slack is below DefaultSlack.
	Throttle *Throttle

	behind bool   // the last sweep left the stream oversized
	target uint64 // the sequence up to which the current compaction rewrites
}

// Forwarder is an open ledger; a *Running is one.
type Forwarder interface {
	Forward(target uint64)
}

// Run works until ctx ends. What fails is logged and tried again.
func (j *Compactor) Run(ctx context.Context) {
	log, every := j.Logger, j.Every
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	if every == 0 {
		every = max(minSweep, DefaultSweep*time.Duration(min(j.slack(), DefaultSlack))/DefaultSlack)
	}
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		if err := j.Sweep(ctx); err != nil && ctx.Err() == nil {
			log.Warn("the log was not shortened", "stream", j.Stream, "err", err)
		}
		if j.Throttle != nil && j.slack() < DefaultSlack {
			j.Throttle.refill(time.Now(), j.slack(), j.behind)
		}
	}
}

// Sweep looks once and does what is to be done.
func (j *Compactor) Sweep(ctx context.Context) error {
	j.behind = false
	s, err := streamInfo(ctx, j.Conn, j.Stream, ">")
	many := s.Messages > frameSlack+s.Bytes/smallFrame
	if err != nil || !many && s.Bytes <= j.slack() {
		return err
	}
	// The floors are read after the stream's end: nothing beyond that end is
	// purged, whatever they say.
	live, floor, err := j.floors(ctx, s)
	if err != nil {
		return err
	}
	// Truncating needs no free space and may make a rewrite unnecessary, so it comes first.
	oversized := func() bool { return s.Messages > frameSlack+s.Bytes/smallFrame || s.Bytes > 2*live+j.slack() }
	if floor > s.First && (oversized() || s.First < j.target) {
		if err := api(ctx, j.Conn, "STREAM.PURGE."+j.Stream, map[string]any{"seq": floor}, &struct{}{}); err != nil {
			return err
		}
		if s, err = streamInfo(ctx, j.Conn, j.Stream, ">"); err != nil {
			return err
		}
	}
	if j.behind = oversized(); !j.behind {
		return nil
	}
	// The target stays until every ledger has reached it. Otherwise one stalled ledger
	// would make the others rewrite their data repeatedly without freeing any space.
	if s.First >= j.target || j.target > s.Last+1 {
		j.target = s.First + (s.Last-s.First)/2 + 1
	}
	for _, l := range j.Locals() {
		l.Forward(j.target)
	}
	return nil
}

// SlackOn returns the slack of one stream when all logs together may occupy
// capacity bytes.
func SlackOn(capacity int64) int64 { return min(DefaultSlack, max(minSlack, capacity/slackPart)) }

// measureSlack returns the slack for the storage of NATS, or DefaultSlack if the
// storage cannot be measured.
func measureSlack(ctx context.Context, nc *nats.Conn, log *slog.Logger) int64 {
	space, err := (&SpaceProbe{Conn: nc, Logger: log}).Measure(ctx)
	if err != nil {
		if ctx.Err() == nil {
			log.Warn("failed to measure NATS storage; using the default compaction threshold", "error", err)
		}
		return DefaultSlack
	}
	return SlackOn(Capacity(space))
}

func (j *Compactor) slack() int64 {
	if j.Slack == 0 {
		return DefaultSlack
	}
	return j.Slack
}

// floors reads what the stream's ledgers say in their newest frames: how much
// of them is live, and the lowest sequence that is needed.
func (j *Compactor) floors(ctx context.Context, s streamState) (live int64, floor uint64, err error) {
	floor = s.Last
	for subject := range s.Subjects {
		newest, err := newestOf(ctx, j.Conn, j.Stream, subject)
		if err != nil {
			return 0, 0, err
		}
		if newest.seq == 0 {
			continue
		}
		h, _, err := decodeFrame(newest.data)
		if err != nil {
			return 0, 0, fmt.Errorf("sequence %d on %s: %w", newest.seq, subject, err)
		}
		live += int64(h.live)
		floor = min(floor, h.floorSeq)
	}
	return live, floor, nil
}
