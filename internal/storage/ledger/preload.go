package ledger

import (
	"context"
	"iter"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
)

// Preload is the replayed state of a ledger that another instance still owns. Open continues from it, so a planned change
// of the owner interrupts service only for the newest frames. It can be used once.
type Preload struct {
	// OwnerState is whatever the next owner derives from the ledger in advance.
	OwnerState any

	state       *state
	nextOrdinal uint64
}

// NewPreload replays a log without writing to it. classifier is that of the next owner, or nil.
func NewPreload(ctx context.Context, conn *nats.Conn, stream, name string, classifier Classifier) (*Preload, error) {
	t := &recovery{
		store: newNatsStore(conn, stream, name, nil), ledger: name, now: time.Now, classifier: classifier,
		log: slog.New(slog.DiscardHandler), // Open logs any corruption
	}
	if err := t.replay(ctx); err != nil {
		return nil, err
	}
	return &Preload{state: t.state, nextOrdinal: t.nextOrdinal}, nil
}

// AllMetadata is like Ledger.AllMetadata. It must not be called after Open.
func (p *Preload) AllMetadata() iter.Seq2[string, []byte] { return p.state.metadata.values() }

// resume is like replay, but starts from a Preload. It returns false if the log does not continue that state, for example
// because the frames in between were purged.
func (t *recovery) resume(ctx context.Context, p *Preload) bool {
	if p == nil || t.acceptLoss {
		return false
	}
	t.state, t.nextOrdinal = p.state, p.nextOrdinal
	newest, err := t.newest(ctx)
	return err == nil && newest.Seq >= t.state.seq && t.readTo(ctx, t.state.seq+1, newest.Seq) == nil && t.checkTail(ctx, newest.Seq) == nil
}
