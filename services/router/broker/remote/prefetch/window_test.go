package prefetch

import (
	"slices"
	"testing"
	"time"
)

const testBudget = 128 << 20

// flow passes messages through a window with a base of 10, and records each change.
type flow struct {
	Window

	now     time.Time
	changes []int
}

func newFlow(b *Budget) *flow { return &flow{Budget: b} }

// run simulates one Period for each of the rates.
func (f *flow) run(size int, rates ...int) {
	record := func(isChanged bool) {
		if isChanged {
			f.changes = append(f.changes, f.Extra())
		}
	}
	for _, rate := range rates {
		for i := range rate {
			record(f.Arrive(size))
			record(f.Settle(10, f.now.Add(Period*time.Duration(i)/time.Duration(rate))))
		}
		f.now = f.now.Add(Period)
		record(f.Tick(0))
	}
}

func TestWindow_FollowsRateInFewSteps(t *testing.T) {
	for name, c := range map[string]struct{ rates, want []int }{
		"slow handlers": {[]int{30, 30, 30, 30}, nil},
		"rate limit":    {[]int{100, 100, 100, 100}, []int{40}},
		"fast handlers": {[]int{9000, 9000, 9000}, []int{40, 160, 640, 1024}},
		"varying rate":  {[]int{300, 30, 30, 0, 300, 0, 300}, []int{40, 160}},
		"blocked":       {[]int{300, 0, 0, 0, 0}, []int{40, 160, 0}},
		"slowed down":   {[]int{2000, 50, 50, 50, 50}, []int{40, 160, 640, 0, 40}},
	} {
		f := newFlow(NewBudget(testBudget))
		f.run(1000, c.rates...)
		if !slices.Equal(f.changes, c.want) {
			t.Errorf("%s: got sizes %v, want %v", name, f.changes, c.want)
		}
	}
}

func TestWindow_ShrinksForLargerMessages(t *testing.T) {
	f := newFlow(NewBudget(testBudget))
	f.run(1000, 9000)
	f.run(1<<20, 200)
	if got := f.Extra(); got == 0 || got > 16 {
		t.Errorf("got %d extra messages of 1 MiB, want 1 to 16", got)
	}
}

func TestWindow_KeepsSurplusReserved(t *testing.T) {
	f := newFlow(NewBudget(testBudget))
	f.run(1000, 9000, 0)
	for _, surplus := range []int{500, 20, 0} {
		f.Tick(surplus)
		if got := testBudget - f.Budget.free; got != 2000*surplus || f.Extra() != 0 {
			t.Errorf("got %d bytes and %d extra messages, want %d and 0", got, f.Extra(), 2000*surplus)
		}
	}
}

func TestBudget_LimitsAllWindows(t *testing.T) {
	const size = 64 << 10
	b, total := NewBudget(testBudget), 0
	flows := make([]*flow, 100)
	for i := range flows {
		flows[i] = newFlow(b)
		flows[i].run(size, 1000)
		total += size * flows[i].Extra()
	}
	if total < testBudget/4 || total > testBudget {
		t.Errorf("got %d bytes, want %d to %d", total, testBudget/4, testBudget)
	}
	for _, f := range flows {
		f.Reset()
	}
	if b.free != testBudget {
		t.Errorf("got %d free bytes after Reset, want %d", b.free, testBudget)
	}
}
