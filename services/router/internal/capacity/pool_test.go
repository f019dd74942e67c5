package capacity

import (
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/wire"
)

func mebibytes(n float64) wire.Usage { return wire.Usage{Memory: int64(n * mib)} }

// example is a run in a mesh with a memory quota of 1,000 MiB, as in docs/concepts/capacity.md. Earlier ones are older.
type example struct {
	application string
	class       Class
	isQueued    bool
	size, owed  float64
	mayGrow     bool
}

// settle returns the pool after each running run has tried to grow, and the borrower has been chosen.
func settle(examples []example) (p *Pool, runs []*Run) {
	limits := quota.RunRoom{Share: mebibytes(1000), Most: mebibytes(1000), Ceiling: mebibytes(1500)}
	var loads []*wire.RunLoad
	for i, e := range examples {
		r := &Run{ID: strconv.Itoa(i), Application: e.application, Started: int64(i), Size: mebibytes(e.size), Class: e.class, HasBegun: !e.isQueued, owed: mebibytes(e.owed)}
		runs, loads = append(runs, r), append(loads, &wire.RunLoad{Application: e.application})
		*classOf(r, loads[i]) = r.Size
	}
	p = NewPool(limits, loads, 1)
	for i, r := range runs {
		p.Permits(r, Step{Growth: mebibytes(1)})
		*loads[i] = wire.RunLoad{Application: r.Application}
		p.Count(r, loads[i], 1)
	}
	return NewPool(limits, loads, 1), runs
}

func TestPool_DecidesWhichRunsGrow(t *testing.T) {
	t.Parallel()
	for name, examples := range map[string][]example{
		"all below the limit":               {{size: 440, mayGrow: true}, {size: 434, mayGrow: true}},
		"the oldest borrows":                {{size: 75, mayGrow: true}, {size: 400}, {size: 400}},
		"one run below its limit":           {{size: 749, mayGrow: true}},
		"one run at its limit":              {{size: 750}},
		"a borrower below its limit":        {{size: 374, mayGrow: true}, {class: Waiting, size: 875}},
		"a borrower at its limit":           {{size: 375}, {class: Waiting, size: 875}},
		"a small run passes large ones":     {{size: 500, mayGrow: true}, {size: 500}, {size: 3, mayGrow: true}},
		"the margin is used up":             {{size: 500, mayGrow: true}, {size: 500, owed: 32}, {size: 3}},
		"an idle run does not borrow":       {{class: Waiting, size: 400}, {class: Failed, size: 400}, {size: 80, mayGrow: true}},
		"a failed borrower stops the next":  {{class: Failed, size: 300, owed: 63}, {size: 700}},
		"a small idle debt stops no run":    {{class: Failed, size: 300, owed: 62}, {size: 300, mayGrow: true}, {size: 300}},
		"another application has its room":  {{class: Failed, size: 800}, {application: "b", size: 87, mayGrow: true}, {application: "b", size: 87, mayGrow: true}},
		"a loan leaves that room":           {{class: Failed, size: 1200, owed: 325}, {application: "b", size: 54, mayGrow: true}, {application: "b", size: 54, mayGrow: true}},
		"a loan leaves another loan":        {{class: Failed, size: 1200, owed: 325}, {application: "b", size: 55, mayGrow: true}, {application: "b", size: 55}},
		"applications borrow one at a time": {{size: 300, mayGrow: true}, {size: 200}, {application: "b", size: 300}, {application: "b", size: 200}},
		"a quarter of the room is certain":  {{class: Failed, application: "b", size: 400, owed: 290}, {size: 140, mayGrow: true}, {size: 875}},
	} {
		p, runs := settle(examples)
		for i, e := range examples {
			if got := p.Permits(runs[i], Step{Growth: mebibytes(1)}); e.class == Running && got != e.mayGrow {
				t.Errorf("%s: got %t for run %d, want %t", name, got, i, e.mayGrow)
			}
		}
	}
}

func TestPool_DecidesWhichApplicationsStart(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		examples    []example
		wantRefusal string
	}{
		"queued runs below the limit": {[]example{{isQueued: true, size: 765}}, ""},
		"queued runs at the limit":    {[]example{{isQueued: true, size: 766}}, "queued ones 766.0"},
		"idle runs at the limit":      {[]example{{class: Failed, size: 500}, {class: Waiting, size: 375}}, "failed executions hold 500.0 MiB, waiting ones 375.0"},
		"idle runs below the limit":   {[]example{{class: Waiting, size: 874}}, ""},
		"large runs":                  {[]example{{size: 600}, {size: 500}}, ""},
		"large runs without a margin": {[]example{{size: 600}, {size: 500, owed: 32}}, ""},
		"large and queued runs":       {[]example{{size: 600}, {size: 500}, {isQueued: true, size: 32}}, "running ones 1100.0"},
		"another's failed borrower":   {[]example{{application: "b", class: Failed, size: 1200}, {isQueued: true, size: 95}}, ""},
		"its own room beside that":    {[]example{{application: "b", class: Failed, size: 1200}, {isQueued: true, size: 96}}, "125.0 MiB of memory"},
	} {
		p, _ := settle(tc.examples)
		if err := p.CheckStart(""); (err == nil) != (tc.wantRefusal == "") || err != nil && !strings.Contains(err.Error(), tc.wantRefusal) {
			t.Errorf("%s: got %v, want a refusal with %q, or none if that is empty", name, err, tc.wantRefusal)
		}
	}
}
