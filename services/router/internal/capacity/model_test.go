package capacity

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/wire"
)

var seeds = flag.Int("seeds", 6, "the number of workloads of each model")

const (
	share = 1 << 30
	// Between two reports, this number of handlers finish, which can fill a sixteenth of the share. Each application also
	// sends this number of starts.
	stepsPerTick, startsPerTick = 4, 2
)

// modelRun stores its input, grows in equal steps, and frees everything at its end.
type modelRun struct {
	Run

	shard, arrival int
	step           wire.Usage
	steps          int
	idleAt         int // the number of remaining steps at which it fails or waits, or 0
}

// model is a mesh whose shards learn of each other's runs one tick late. Workers serve the runs in a random order, which
// makes them grow together.
type model struct {
	random   *rand.Rand
	limits   quota.RunRoom
	arrivals []*modelRun
	runs     []*modelRun
	pools    []*Pool
	reports  [][]*wire.RunLoad
	now      int64
	peak     int64
	finished map[string]int
}

func newModel(seed int, ceiling float64) *model {
	r, all := rand.New(rand.NewPCG(uint64(seed), 0)), func(part float64) wire.Usage {
		return wire.Usage{Memory: int64(part * share), Storage: int64(part * share)}
	}
	m := &model{random: r, limits: quota.RunRoom{Share: all(1), Most: all(1), Ceiling: all(ceiling)}, finished: map[string]int{}}
	shards := []int{1, 3, 6}[seed%3]
	m.reports = make([][]*wire.RunLoad, shards)
	for range shards {
		m.pools = append(m.pools, NewPool(m.limits, nil, shards))
	}
	return m
}

// add adds runs that each need up to a part of the share. The given part of them become idle on the way.
func (m *model) add(application string, arrival, n int, largest, idle float64) {
	r := m.random
	for i := range n {
		need, steps := largest*share*(0.2+0.8*r.Float64()), []int{16, 32, 64}[r.IntN(3)]
		input, other := min(need/2, []float64{0.0001, 0.01}[r.IntN(2)]*share), r.Float64()
		usage := func(bytes float64) wire.Usage { return wire.Usage{Memory: int64(bytes), Storage: int64(bytes * other)} }
		if r.IntN(3) == 0 {
			usage = func(bytes float64) wire.Usage { return wire.Usage{Memory: int64(bytes * other), Storage: int64(bytes)} }
		}
		x := &modelRun{shard: r.IntN(len(m.pools)), arrival: arrival + i/startsPerTick, steps: steps, step: usage((need - input) / float64(steps))}
		x.Run = Run{ID: fmt.Sprint(application, "-", len(m.arrivals)), Application: application, Started: int64(arrival), Size: usage(input)}
		if r.Float64() < idle {
			x.idleAt = 1 + r.IntN(steps-1)
		}
		m.arrivals = append(m.arrivals, x)
	}
}

// run continues until nothing moves any more.
func (m *model) run() {
	slices.SortStableFunc(m.arrivals, func(a, b *modelRun) int { return cmp.Compare(a.arrival, b.arrival) })
	for tick, quiet := 0, 0; quiet < 8 || len(m.arrivals) > 0; tick, quiet = tick+1, quiet+1 {
		for ; len(m.arrivals) > 0 && m.arrivals[0].arrival <= tick; m.arrivals = m.arrivals[1:] {
			m.start(m.arrivals[0])
			quiet = 0
		}
		if m.work() {
			quiet = 0
		}
		m.exchange()
	}
}

func (m *model) start(x *modelRun) {
	if p, input := m.pools[x.shard], x.Size; p.CheckStart(x.Application) == nil {
		x.Size, m.runs = wire.Usage{}, append(m.runs, x)
		p.Add(&x.Run, input)
	}
}

func (m *model) work() (hasMoved bool) {
	used := 0
	for _, i := range m.random.Perm(len(m.runs)) {
		x := m.runs[i]
		p := m.pools[x.shard]
		if x.Class != Running || used == stepsPerTick || !p.Permits(&x.Run, Step{Growth: x.step}) {
			continue
		}
		p.Move(&x.Run, func() { x.HasBegun = true })
		p.Add(&x.Run, x.step)
		x.steps, hasMoved = x.steps-1, true
		used++
		switch x.steps {
		case 0:
			p.Add(&x.Run, wire.Usage{}.Sub(x.Size))
			m.finished[x.Application]++
		case x.idleAt:
			p.Move(&x.Run, func() { x.Class = Waiting })
		}
	}
	m.runs = slices.DeleteFunc(m.runs, func(x *modelRun) bool { return x.steps == 0 })
	return hasMoved
}

func (m *model) exchange() {
	next := make([][]*wire.RunLoad, len(m.pools))
	var total wire.Usage
	m.now++
	for _, x := range m.runs {
		loads := &next[x.shard]
		i := slices.IndexFunc(*loads, func(l *wire.RunLoad) bool { return l.Application == x.Application })
		if i < 0 {
			i, *loads = len(*loads), append(*loads, &wire.RunLoad{Application: x.Application})
		}
		m.pools[x.shard].Count(&x.Run, (*loads)[i], m.now)
		total = total.Add(x.Size)
	}
	for i := range m.pools {
		seen := slices.Clone(m.reports)
		seen[i] = next[i]
		m.pools[i] = NewPool(m.limits, slices.Concat(seen...), len(m.pools))
	}
	m.reports, m.peak = next, max(m.peak, total.Memory, total.Storage)
}

// resolve lets the idle runs continue.
func (m *model) resolve() {
	for _, x := range m.runs {
		m.pools[x.shard].Move(&x.Run, func() { x.Class = Running })
	}
	m.run()
}

// wantFinished checks that no run remains, apart from those of the given application, and of applications with a run that
// needs more than the promised part of their room.
func (m *model) wantFinished(t *testing.T, except string) {
	t.Helper()
	excused := map[string]bool{except: true}
	for _, x := range m.runs {
		p := m.pools[x.shard]
		for _, v := range p.views(p.application(x.Application)) {
			if except != "" && v.in(x.Size)+float64(x.steps)*v.in(x.step) > promised*v.room {
				excused[x.Application] = true
			}
		}
	}
	if i := slices.IndexFunc(m.runs, func(x *modelRun) bool { return !excused[x.Application] }); i >= 0 {
		t.Fatalf("got unfinished runs of %s, want none; the mesh has:%s", m.runs[i].Application, m)
	}
	if limit := m.limits.Ceiling.Memory; m.peak > limit {
		t.Fatalf("got a peak of %d bytes, want at most %d; the mesh has:%s", m.peak, limit, m)
	}
}

func (m *model) String() string {
	var text strings.Builder
	p := m.pools[0]
	for name, a := range p.applications {
		for _, v := range p.views(a) {
			fmt.Fprintf(&text, "\n%s, %s: room %.3f, held %.3f, waiting %.3f, queued %.3f, owed %.3f, by idle runs %.3f, unused %.3f",
				name, v.resource, v.room/share, v.held/share, v.in(a.Waiting)/share, v.in(a.Queued)/share, v.in(a.Owed)/share, v.in(a.OwedByIdle)/share, v.unused/share)
		}
	}
	return text.String()
}

// forModels calls check with meshes of 1, 3 and 6 shards, with and without users.
func forModels(t *testing.T, check func(*testing.T, *model)) {
	t.Helper()
	for seed := range *seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { check(t, newModel(seed, []float64{1.5, 1.375}[seed%2])) })
	}
}

func pick[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }

func TestModel_RunsOfAllApplicationsFinish(t *testing.T) {
	forModels(t, func(t *testing.T, m *model) {
		r, applications := m.random, pick(m.random, 1, 3, 20)
		for i := range 2 * applications {
			m.add(fmt.Sprint("app", i/2), r.IntN(40), 1+pick(r, 6, 30, 90)/applications, pick(r, 0.01, 0.05, promised), 0)
		}
		m.run()
		m.wantFinished(t, "")
	})
}

func TestModel_IdleRunsStopNoOtherApplication(t *testing.T) {
	forModels(t, func(t *testing.T, m *model) {
		r := m.random
		for range 2 {
			m.add("idle", r.IntN(200), pick(r, 3, 15, 40, 100), pick(r, 0.01, 0.05, promised), pick(r, 0.2, 1))
			m.add("other", r.IntN(400), pick(r, 3, 15, 40, 100), pick(r, 0.005, promised/8, promised/2), 0)
		}
		m.run()
		m.wantFinished(t, "idle")

		before := m.finished["new"]
		m.add("new", 0, 20, promised/8, 0)
		m.run()
		if m.finished["new"] == before && !slices.ContainsFunc(m.runs, func(x *modelRun) bool { return x.Application == "other" }) {
			t.Errorf("got no finished run of a new application, want some")
		}
		m.wantFinished(t, "idle")

		for i := 0; i < 300 && slices.ContainsFunc(m.runs, func(x *modelRun) bool { return x.Class != Running }); i++ {
			m.resolve()
		}
		m.wantFinished(t, "")
	})
}
