package ledger

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
)

// world is a deterministic simulation of a log with JetStream semantics, a network that delays and
// drops messages, and ledger owners that crash, pause and restart. The seed determines the whole
// history.
type world struct {
	rng             *rand.Rand
	clock           int64
	all             []simFrame // all frames from sequence 1, including purged ones
	first           uint64     // the first sequence that is not purged
	wire            []*simPublish
	calls           []*simOffer
	procs           []*proc
	names           []string
	faults          bool
	rate            int  // faults per 1000 steps
	compactionHeavy bool // most faults are purges and compactions
	manual          bool // the test starts and resumes processes itself
	oracle          *oracle
	steps           int
	trace           []string // recent events, printed on failure

	current *coro // the running coroutine
}

type simFrame struct {
	ledger string
	data   []byte
}

// simPublish is a frame (the log message of one commit) in transit to the log. It can arrive after
// its writer has crashed.
type simPublish struct {
	ledger   string
	expected uint64
	data     []byte
	answer   func(uint64, error) // not called if the acknowledgment is lost
}

type simOffer struct {
	dest   string
	data   []byte
	answer func([]byte)
}

func newWorld(seed uint64, ledgers int) *world {
	w := &world{rng: rand.New(rand.NewPCG(seed, 1)), clock: 1_000_000, first: 1, faults: true}
	for i := range ledgers {
		w.names = append(w.names, fmt.Sprintf("sim-%02d", i))
	}
	w.oracle = newOracle()
	w.rate = []int{15, 15, 60, 120}[seed/3%4]
	w.compactionHeavy = w.rate > 15
	return w
}

func (w *world) chance(p float64) bool { return w.rng.Float64() < p }

func (w *world) tracef(template string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf("%d: ", w.steps)+fmt.Sprintf(template, args...))
	if len(w.trace) > 400 {
		w.trace = w.trace[200:]
	}
}

// lastOf returns the sequence of a ledger's newest unpurged frame, or 0.
func (w *world) lastOf(ledger string) uint64 {
	for i := len(w.all); uint64(i) >= w.first; i-- {
		if w.all[i-1].ledger == ledger {
			return uint64(i)
		}
	}
	return 0
}

// store appends a frame if its expected sequence is the subject's last one, as JetStream does.
func (w *world) store(p *simPublish) (uint64, error) {
	if w.lastOf(p.ledger) != p.expected {
		return 0, &jslog.FencedError{}
	}
	w.all = append(w.all, simFrame{p.ledger, p.data})
	w.tracef("log %d: frame of %s after %d", len(w.all), p.ledger, p.expected)
	return uint64(len(w.all)), nil
}

// arrive delivers the i-th in-transit publish to the log. With faults enabled, it may lose the
// publish or its acknowledgment.
func (w *world) arrive(i int) {
	p := w.wire[i]
	w.wire = slices.Delete(w.wire, i, i+1)
	if w.faults && w.chance(0.03) {
		w.tracef("a frame of %s is lost", p.ledger)
		return
	}
	seq, err := w.store(p)
	switch {
	case w.faults && w.chance(0.05):
		w.tracef("the acknowledgment for a frame of %s is lost: %d %v", p.ledger, seq, err)
	case w.faults && w.chance(0.02):
		p.answer(0, jslog.ErrBusy)
	default:
		p.answer(seq, err)
	}
}

// purge truncates the log at the oldest frame that any ledger still needs, as Compactor does.
func (w *world) purge() {
	low := uint64(len(w.all)) + 1
	for _, name := range w.names {
		last := w.lastOf(name)
		if last == 0 {
			continue
		}
		h, _, err := decodeFrame(w.all[last-1].data)
		if err != nil {
			panic(err)
		}
		if h.lowWatermarkSeq == 0 {
			return
		}
		low = min(low, h.lowWatermarkSeq)
	}
	if low > w.first && low <= uint64(len(w.all)) {
		w.tracef("purge to %d", low)
		w.first = low
	}
}

// proc is a simulated process that owns one ledger.
type proc struct {
	w      *world
	ledger string
	id     int
	l      *Ledger // nil during recovery
	owner  *simOwner
	posts  []func()
	coros  []*coro
	wake   int64 // time of the next event loop iteration; 0 if none is due
	paused bool
	dead   bool
	reads  int // number of frames read
	bodies *BodyCache
}

// coro simulates a goroutine other than the ledger's. It runs from one yield to the next when the
// world schedules it.
type coro struct {
	resume func() (struct{}, bool)
	stop   func()
	yield  func(struct{}) bool
	until  int64 // time until which it sleeps
}

type crashed struct{}

// start runs f as a coroutine of p and posts the function that it returns.
func (p *proc) start(f func() func()) {
	c := &coro{}
	c.resume, c.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if r := recover(); r != nil {
				if _, ok := r.(crashed); !ok {
					panic(r)
				}
			}
		}()
		c.yield = yield
		then := f()
		p.posts = append(p.posts, then)
	})
	p.coros = append(p.coros, c)
}

// run resumes a coroutine until its next yield.
func (p *proc) run(c *coro) {
	p.w.current = c
	if _, more := c.resume(); !more {
		p.coros = slices.DeleteFunc(p.coros, func(d *coro) bool { return c == d })
	}
}

// crash ends the process immediately. Messages that it has sent stay on the wire.
func (p *proc) crash() {
	p.w.tracef("%s#%d crashes", p.ledger, p.id)
	p.dead = true
	for _, c := range p.coros {
		c.stop()
	}
	p.coros, p.posts = nil, nil
	p.w.procs = slices.DeleteFunc(p.w.procs, func(q *proc) bool { return q == p })
}

// now returns the simulated time. Together with spawn, it implements env, the ledger's interface to
// the clock and goroutines.
func (p *proc) now() time.Time { return time.Unix(0, p.w.clock) }

func (p *proc) spawn(work func(context.Context) func()) {
	p.start(func() func() { return work(context.Background()) })
}

// The following methods implement store, the ledger's I/O interface.

func (p *proc) Publish(expected uint64, frame []byte, done func(uint64, error)) {
	p.w.wire = append(p.w.wire, &simPublish{
		ledger: p.ledger, expected: expected, data: slices.Clone(frame),
		answer: func(seq uint64, err error) {
			if !p.dead {
				p.posts = append(p.posts, func() { done(seq, err) })
			}
		},
	})
}

func (p *proc) ConnectionLost() bool { return false }

var errTimeout = errors.New("simulated timeout")

func (p *proc) Append(_ context.Context, expected uint64, frame []byte) (uint64, error) {
	type answer struct {
		seq uint64
		err error
	}
	var got *answer
	p.w.wire = append(p.w.wire, &simPublish{
		ledger: p.ledger, expected: expected, data: slices.Clone(frame),
		answer: func(seq uint64, err error) { got = &answer{seq, err} },
	})
	for attempts := 0; got == nil; attempts++ {
		if attempts > 30 {
			return 0, errTimeout
		}
		p.pause()
	}
	return got.seq, got.err
}

// pause yields from the current coroutine to the simulation.
func (p *proc) pause() {
	if !p.w.current.yield(struct{}{}) {
		panic(crashed{})
	}
}

func (p *proc) Missing(context.Context, uint64) ([]uint64, error) { return nil, nil }

func (p *proc) Newest(context.Context) (jslog.Frame, error) {
	p.pause()
	if p.w.faults && p.w.chance(0.05) {
		return jslog.Frame{}, errTimeout
	}
	last := p.w.lastOf(p.ledger)
	if last == 0 {
		return jslog.Frame{}, nil
	}
	return jslog.Frame{Seq: last, Data: p.w.all[last-1].data}, nil
}

// Read simulates lagging replicas and purges during a read.
func (p *proc) Read(_ context.Context, from uint64, n int, f func(jslog.Frame) bool) error {
	p.pause()
	end := uint64(len(p.w.all))
	if p.w.faults && p.w.chance(0.1) && end > 0 {
		end -= p.w.rng.Uint64N(min(end, 4))
	}
	for seq := max(from, p.w.first); seq <= end && n > 0; seq = max(seq+1, p.w.first) {
		if p.w.all[seq-1].ledger != p.ledger {
			continue
		}
		p.reads++
		if !f(jslog.Frame{Seq: seq, Data: p.w.all[seq-1].data}) {
			return nil
		}
		n--
		if p.w.chance(0.2) {
			p.pause()
		}
	}
	return nil
}

func (p *proc) sendHandover(_ context.Context, dest string, batch []byte) ([]byte, error) {
	var got []byte
	p.w.calls = append(p.w.calls, &simOffer{dest: dest, data: slices.Clone(batch), answer: func(b []byte) { got = b }})
	for attempts := 0; got == nil; attempts++ {
		if attempts > 60 {
			return nil, errTimeout
		}
		p.pause()
	}
	return got, nil
}

func (p *proc) Sleep(_ context.Context, d time.Duration) error {
	p.w.current.until = p.w.clock + int64(d)
	p.pause()
	return nil
}

// NewBackoff returns a backoff without jitter, because jitter would not derive from the
// simulation's seed.
func (p *proc) NewBackoff() backoff.BackOff {
	return &backoff.ExponentialBackOff{InitialInterval: 20 * time.Millisecond, Multiplier: 2, MaxInterval: time.Second}
}

func (p *proc) MaxFrame() int { return 8 << 10 }

// begin starts a process that recovers the named ledger.
func (w *world) begin(name string) *proc {
	w.oracle.procs++
	p := &proc{w: w, ledger: name, id: w.oracle.procs, bodies: NewBodyCache(int64(w.rng.IntN(20_000)))}
	w.tracef("%s#%d begins", name, p.id)
	w.procs = append(w.procs, p)
	t := &recovery{store: p, ledger: name, owner: "sim", now: p.now, log: slog.New(slog.DiscardHandler)}
	p.start(func() func() {
		err := t.run(context.Background())
		return func() { p.tookOver(t, err) }
	})
	return p
}

func (p *proc) tookOver(t *recovery, err error) {
	if err != nil {
		panic(fmt.Sprintf("%s#%d cannot open: %v", p.ledger, p.id, err))
	}
	p.w.tracef("%s#%d owns epoch %d", p.ledger, p.id, t.state.epoch)
	p.owner = &simOwner{p: p}
	p.l = newLedger(&Options{Name: p.ledger, BodyCache: p.bodies, Logger: slog.New(slog.DiscardHandler)}, t.state, p, p, p.owner)
	p.l.start()
}

// turn simulates one iteration of the ledger's event loop (Running.turn).
func (p *proc) turn() {
	posts := p.posts
	p.posts = nil
	for _, f := range posts {
		if p.l == nil || !p.l.closed {
			f()
		}
	}
	if p.l == nil {
		return
	}
	if !p.l.closed && p.w.faults {
		p.owner.act()
	}
	wake := p.l.turn()
	p.wake = 0
	if !wake.IsZero() {
		p.wake = wake.UnixNano()
	}
	if p.l.closed {
		p.w.tracef("%s#%d closed: %v", p.ledger, p.id, p.l.err)
		p.crash()
	}
}
