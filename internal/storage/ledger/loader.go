package ledger

import (
	"context"
	"errors"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

// loader reads the messages and their delivery state (Meta) that the service that owns the ledger
// requests with Ledger.Load.
type loader struct {
	state   *state
	env     env
	fetcher *fetcher
	bodies  *BodyCache
	owner   Hooks
	fenced  func() // called when a newer owner is discovered

	queue []*loadRequest // requests that have not been started
}

// loadRequest tracks the loading of one entry, which is a message in one queue.
type loadRequest struct {
	entry   *Entry
	message *message.Message
	meta    message.Meta
	err     error

	from     readRequest // position of the Meta being read
	attempts int
}

// maxLoadAttempts is how often a load is retried before the entry is reported as lost. Retries are
// only needed if the entry is rewritten or updated during the read.
const maxLoadAttempts = 8

// load passes the entries that are in memory to the owner's Loaded callback and starts reading the
// rest from the log.
func (l *loader) load(queued []*loadRequest) {
	var list []*loadRequest
	var requests []readRequest
	for _, x := range queued {
		e := x.entry
		switch {
		case e.flags.has(flagRemoved):
			l.owner.Loaded(e, nil, message.Meta{}, nil)
		case e.body() != nil && e.flags.has(flagMetaInMemory):
			l.owner.Loaded(e, e.body().message, l.state.metaOf(e), nil)
		default:
			n := len(list)
			x.from = e.metaRequest(n)
			if requests = append(requests, x.from); e.metaAt() != nil {
				requests = append(requests, e.messageRequest(n))
			}
			list = append(list, x)
		}
	}
	if len(list) > 0 {
		l.read(list, requests)
	}
}

func (l *loader) read(list []*loadRequest, requests []readRequest) {
	runs := l.state.planReads(requests)
	l.env.spawn(func(ctx context.Context) func() {
		l.fetcher.fetch(ctx, requests, runs,
			func(w readRequest, c content) error { return list[w.entry].fill(w, c) },
			func(w readRequest, err error) { list[w.entry].err = err })
		return func() { l.onLoaded(list) }
	})
}

// fill decodes the content of a record into x.
func (x *loadRequest) fill(w readRequest, c content) (err error) {
	if c.message != nil && x.message == nil {
		if x.message, err = message.Decode(c.message); err != nil {
			return err
		}
	}
	if w.logPosition == x.from.logPosition {
		x.meta, err = message.DecodeMeta(c.meta, message.NoIntern)
	}
	return err
}

// onLoaded reports the loaded entries to the owner. It requeues those that were rewritten or
// updated during the read.
func (l *loader) onLoaded(list []*loadRequest) {
	var lost []*loadRequest
	for _, x := range list {
		e := x.entry
		switch {
		case e.flags.has(flagRemoved):
			l.owner.Loaded(e, nil, message.Meta{}, nil)
		case x.attempts < maxLoadAttempts && (errors.Is(x.err, errFramePurged) || e.metaRequest(x.from.entry) != x.from):
			l.queue = append(l.queue, &loadRequest{entry: e, attempts: x.attempts + 1})
		case errors.Is(x.err, errFramePurged):
			lost = append(lost, x)
		case x.err != nil:
			l.owner.Loaded(e, nil, message.Meta{}, x.err)
		default:
			l.state.histories.restore(e.Key, x.meta.History)
			if e.body() == nil && e.IsMessage() {
				l.bodies.attach(x.message, e.Size, messageOverhead, []*Entry{e})
			}
			l.owner.Loaded(e, x.message, x.meta, nil)
		}
	}
	if len(lost) > 0 {
		l.handleMissingFrames(lost)
	}
}

// handleMissingFrames handles entries whose frames (log messages) are not in the log. If another
// instance has taken over the ledger, that instance has purged the frames, and this ledger closes.
// Otherwise the entries are reported as corrupt.
func (l *loader) handleMissingFrames(list []*loadRequest) {
	l.env.spawn(func(ctx context.Context) func() {
		newest, err := l.fetcher.store.Newest(ctx)
		return func() {
			if err == nil && l.isStale(newest) {
				l.fenced()
				return
			}
			for _, x := range list {
				e := x.entry
				if e.flags.has(flagRemoved) {
					l.owner.Loaded(e, nil, message.Meta{}, nil)
					continue
				}
				l.owner.Loaded(e, nil, message.Meta{}, &CorruptionError{
					Ledger: l.fetcher.ledger, Seq: e.at.seq, First: uint64(e.Key), Last: uint64(e.Key),
					Detail: "the commit that holds the record is missing from the stream",
				})
			}
		}
	})
}

func (l *loader) isStale(newest jslog.Frame) bool {
	h, _, err := decodeFrame(newest.Data)
	return err == nil && h.epoch > l.state.epoch || errors.Is(err, ErrNewerFormat)
}
