package allowance

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const ms = time.Millisecond

// model simulates one worker and the senders, routers or stages, that fill it from endless backlogs.
type model struct {
	concurrency int
	roundTrip   time.Duration
	jitter      time.Duration // the largest random addition to a round trip
	handler     func(m *model) time.Duration

	random   *rand.Rand
	now      time.Duration
	events   clock.Timers[event]
	senders  []*sender
	line     []*delivery
	running  int
	busy     time.Duration
	declined int
}

type sender struct {
	Usage
	started int
}

type delivery struct {
	sender *sender
	sentAt time.Duration
}

type event struct {
	at  time.Duration
	run func()
}

func (e event) Before(other event) bool { return e.at < other.at }

func lasting(d time.Duration) func(*model) time.Duration {
	return func(*model) time.Duration { return d }
}

func (m *model) after(d time.Duration, run func()) { m.events.Add(event{m.now + d, run}) }

func (m *model) addSender() *sender {
	m.random = rand.New(rand.NewPCG(1, 2))
	s := new(sender)
	m.senders = append(m.senders, s)
	m.send(s)
	return s
}

// send fills the worker. Deliveries arrive at once, and outcomes take the whole round trip.
func (m *model) send(s *sender) {
	for s.HasRoom(m.concurrency, Max, int64(m.now)) {
		s.InFlight++
		d := &delivery{s, m.now}
		m.line = append(m.line, d)
		m.after(100*ms, func() {
			if i := slices.Index(m.line, d); i >= 0 {
				m.line = slices.Delete(m.line, i, i+1)
				m.declined++
				m.reply(d, Sample{})
			}
		})
	}
	m.startHandlers()
}

func (m *model) startHandlers() {
	for ; m.running < m.concurrency && len(m.line) > 0; m.line = m.line[1:] {
		d := m.line[0]
		timings := Sample{Waited: m.now - d.sentAt, Ran: m.handler(m)}
		m.running++
		d.sender.started++
		m.after(timings.Ran, func() {
			m.running--
			m.busy += timings.Ran
			m.reply(d, timings)
			m.startHandlers()
		})
	}
}

func (m *model) reply(d *delivery, timings Sample) {
	m.after(m.roundTrip+time.Duration(m.random.Int64N(int64(m.jitter)+1)), func() {
		timings.Elapsed = m.now - d.sentAt
		d.sender.Observe(timings, m.concurrency, int64(m.now))
		d.sender.InFlight--
		m.send(d.sender)
	})
}

// run resets the counts, advances the time, and returns the busy share of the handlers.
func (m *model) run(d time.Duration) float64 {
	m.busy, m.declined = 0, 0
	for _, s := range m.senders {
		s.started = 0
	}
	end := m.now + d
	for m.events[0].at <= end {
		e := m.events.RemoveFirst()
		m.now = e.at
		e.run()
	}
	m.now = end
	return float64(m.busy) / float64(d) / float64(m.concurrency)
}

func TestAllowance_KeepsHandlersBusy(t *testing.T) {
	for _, roundTrip := range []time.Duration{2 * ms, 20 * ms, 80 * ms} {
		for _, senders := range []int{1, 2, 3, 9} {
			m := model{concurrency: 10, roundTrip: roundTrip, jitter: roundTrip / 4, handler: lasting(10 * ms)}
			for range senders {
				m.addSender()
			}
			if busy := m.run(max(3*time.Second, 250*roundTrip)); busy < 0.95 || m.declined > 0 {
				t.Errorf("%d senders at %v: got busy share %.3f and %d declined, want 0.95 and none", senders, roundTrip, busy, m.declined)
			}
		}
	}
}

func TestAllowance_GrowsQuicklyForEmptyHandlers(t *testing.T) {
	for _, concurrency := range []int{2, 10} {
		for _, network := range []struct{ roundTrip, jitter time.Duration }{{ms / 20, 0}, {2 * ms, 0}, {2 * ms, 30 * ms}} {
			m := model{concurrency: concurrency, roundTrip: network.roundTrip, jitter: network.jitter, handler: lasting(ms / 200)}
			s := m.addSender()
			m.run(8 * (m.roundTrip + m.jitter))
			if got := s.Allowance(int64(m.now)); got < 100 {
				t.Errorf("concurrency %d, network %v: got allowance %d after 8 round trips, want at least 100", concurrency, network, got)
			}
		}
	}
}

func TestAllowance_LateSenderGetsEqualShare(t *testing.T) {
	m := model{concurrency: 4, roundTrip: 20 * ms, handler: lasting(2 * ms)}
	early := m.addSender()
	m.run(time.Second)
	late := m.addSender()
	m.run(5 * time.Second)
	m.run(time.Second)
	if 10*late.started < 8*early.started {
		t.Errorf("got %d deliveries from the late sender, want at least 80%% of the other's %d", late.started, early.started)
	}
}

func TestAllowance_IsZeroForSlowHandlers(t *testing.T) {
	for handler, roundTrip := range map[time.Duration]time.Duration{10 * ms: ms / 10, 60 * ms: 20 * ms, time.Second: 200 * ms} {
		m := model{concurrency: 100, roundTrip: roundTrip, handler: lasting(handler)}
		s := m.addSender()
		for range 50 {
			m.run(handler / 3)
			if s.InFlight != 100 {
				t.Fatalf("handlers of %v at %v: got %d in flight, want 100", handler, roundTrip, s.InFlight)
			}
		}
	}
}

func TestAllowance_EndsWhileHandlerIsSlow(t *testing.T) {
	m := model{concurrency: 4, roundTrip: 20 * ms, handler: lasting(ms)}
	s := m.addSender()
	m.run(time.Second)
	m.handler = lasting(time.Second)
	m.run(200 * ms)
	m.run(5 * time.Second)
	if s.InFlight != 4 || m.declined != 0 {
		t.Errorf("slow: got %d in flight and %d declined, want 4 and none", s.InFlight, m.declined)
	}
	m.handler = lasting(ms)
	m.run(3 * time.Second)
	if busy := m.run(time.Second); busy < 0.95 {
		t.Errorf("fast again: got busy share %.3f, want 0.95", busy)
	}
}

// Slow handlers occupy all ten slots for about 5% of the time, and the worker must then decline its line.
func TestAllowance_SuitsBimodalHandlers(t *testing.T) {
	m := model{concurrency: 10, roundTrip: 20 * ms, handler: func(m *model) time.Duration {
		if m.random.IntN(50) == 0 {
			return 300 * ms
		}
		return 2 * ms
	}}
	s := m.addSender()
	if busy := m.run(20 * time.Second); busy < 0.9 || m.declined > s.started/20 {
		t.Errorf("got busy share %.3f and %d of %d declined, want 0.9 and at most 5%%", busy, m.declined, s.started)
	}
}

func TestAllowance_ExpiresUnlessConcurrencyIsUsedUp(t *testing.T) {
	m := model{concurrency: 4, roundTrip: 2 * ms, handler: lasting(ms)}
	s := m.addSender()
	m.run(100 * ms)
	s.InFlight = 1
	for range 15 {
		m.now += 10 * ms
		s.Observe(Sample{Elapsed: 3 * ms, Ran: ms}, 4, int64(m.now))
	}
	if got := s.Allowance(int64(m.now)); got != 0 {
		t.Errorf("got allowance %d after 150 ms of single deliveries, want 0", got)
	}
}

func TestAllowance_IsBounded(t *testing.T) {
	u := Usage{InFlight: 1 << 16}
	for range 10 * Max {
		u.Observe(Sample{Elapsed: ms, Ran: 1}, 1<<16, 0)
	}
	got := []int{u.Allowance(0), ForSize(0), ForSize(1 << 20), ForSize(5 << 20)}
	if want := []int{Max, Max, 4, 0}; !slices.Equal(got, want) {
		t.Errorf("got the limits %v, want %v", got, want)
	}
}
