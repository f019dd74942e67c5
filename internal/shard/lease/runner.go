package lease

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/waybill-mq/waybill/internal/nats/mesh"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// runner keeps one ledger (a shard's log and state) open in its own goroutine until it is released.
type runner struct {
	name      string
	open      func(context.Context, string) (Handle, error)
	log       *slog.Logger
	heartbeat time.Duration
	closed    func() // called when the runner exits
	cancel    context.CancelFunc
	done      chan struct{} // closed when the runner exits
	first     chan struct{} // closed once the ledger has been opened or found corrupt

	// lost means that the lease ended while the ledger was open, so its state may be outdated. It is
	// guarded by Manager.mu.
	lost bool

	mu      sync.Mutex
	stopCtx context.Context // bounds the ledger's Stop
	opened  Handle          // nil while the ledger is not open
	err     error           // reason that the ledger is not open
}

func newRunner(name string, o Options, closed func()) *runner {
	ctx, cancel := context.WithCancel(context.Background())
	s := &runner{
		name: name, open: o.Open, log: o.Logger.With("shard", name), heartbeat: o.heartbeatInterval(), closed: closed, cancel: cancel,
		done: make(chan struct{}), first: make(chan struct{}),
	}
	go s.run(ctx)
	return s
}

// release makes the runner stop its ledger within ctx. It does not wait; s.done is closed
// afterward.
func (s *runner) release(ctx context.Context) {
	s.mu.Lock()
	if s.stopCtx == nil {
		s.stopCtx = ctx
	}
	s.mu.Unlock()
	s.cancel()
}

// status reports whether the ledger is open, and why it is closed or cannot commit.
func (s *runner) status() (open bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.opened != nil {
		return true, s.opened.CommitErr()
	}
	return false, s.err
}

// handle returns the open ledger, or nil.
func (s *runner) handle() Handle {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.opened
}

// run opens the ledger and reopens it whenever it closes unexpectedly.
func (s *runner) run(ctx context.Context) {
	defer s.closed()
	defer close(s.done)
	first := sync.OnceFunc(func() { close(s.first) })
	defer first()
	delays := newReopenBackoff()
	for ctx.Err() == nil {
		opened := time.Now()
		h, err := s.open(ctx, s.name)
		if err == nil {
			s.set(h, nil)
			first()
			s.log.Debug("ledger opened", "duration", time.Since(opened).Round(time.Millisecond))
			err = s.watch(ctx, h)
		}
		if ctx.Err() != nil {
			return
		}
		if errors.Is(err, ledger.ErrResumed) {
			s.set(nil, nil)
			continue
		}
		s.set(nil, err)
		if isUnreadable(err) {
			first()
		}
		if time.Since(opened) > stableOpenTime {
			delays.Reset()
		}
		s.log.Warn("ledger is not open; retrying", "error", err)
		mesh.Sleep(ctx, s.retryDelay(delays, err))
	}
}

// watch waits until the ledger closes and returns the reason. If the runner is released first,
// watch stops the ledger and returns nil.
func (s *runner) watch(ctx context.Context, h Handle) error {
	select {
	case <-h.Done():
		return errors.Join(h.Err(), errClosed)
	case <-ctx.Done():
	}
	s.mu.Lock()
	stopCtx, cancel := context.WithTimeout(s.stopCtx, ledgerStopTimeout)
	s.mu.Unlock()
	defer cancel()
	if err := h.Stop(stopCtx); err != nil {
		s.log.Warn("ledger did not stop cleanly; uncommitted records were dropped unacknowledged", "error", err)
	}
	s.set(nil, nil)
	return nil
}

func (s *runner) set(opened Handle, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.opened, s.err = opened, err
}

var errClosed = errors.New("ledger closed unexpectedly")

const (
	stableOpenTime       = 30 * time.Second // a ledger that stays open this long resets the backoff
	corruptionRetryDelay = 30 * time.Second // long, because only an operator can fix corruption
	minReopenDelay       = 100 * time.Millisecond
	maxReopenDelay       = 5 * time.Second
	reopenJitter         = 0.25
	ledgerStopTimeout    = 30 * time.Second // bounds stopping a released ledger
)

func newReopenBackoff() backoff.BackOff {
	return &backoff.ExponentialBackOff{InitialInterval: minReopenDelay, RandomizationFactor: reopenJitter, Multiplier: 2, MaxInterval: maxReopenDelay}
}

// retryDelay returns the delay before the next attempt to open the ledger. If another instance has
// taken the ledger over (ledger.ErrStale), the delay spans at least two heartbeats, which show
// whether this instance still holds the lease.
func (s *runner) retryDelay(delays backoff.BackOff, err error) time.Duration {
	if isUnreadable(err) {
		return corruptionRetryDelay
	}
	d := delays.NextBackOff()
	if errors.Is(err, ledger.ErrStale) {
		d = max(d, 2*s.heartbeat)
	}
	return d
}

// isUnreadable reports whether a log is corrupt or was written by a newer version. A retry cannot fix either.
func isUnreadable(err error) bool {
	var corruption *ledger.CorruptionError
	return errors.As(err, &corruption) || errors.Is(err, ledger.ErrNewerFormat)
}
