package timesync

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
)

func TestVote_AdoptsOnlyTimeOfMajority(t *testing.T) {
	const hour, second = time.Hour, time.Second
	type offsets = []time.Duration
	now := time.Now()
	running := state{anchor: &meshtime.Anchor{Local: now, Mesh: now}}
	wrong := state{anchor: running.anchor, isWrong: true}
	for name, c := range map[string]struct {
		before          state
		systems, meshes offsets // the first system clock is that of the process
		want            time.Duration
		isWrong         bool
	}{
		"own clock ahead":       {running, offsets{hour, 0, 0}, nil, 0, true},
		"own clock behind":      {running, offsets{-hour, 0, 0}, nil, 0, true},
		"other clock ahead":     {running, offsets{0, hour, 0}, nil, 0, false},
		"all clocks step":       {running, offsets{hour, hour, hour}, nil, hour, false},
		"the other clocks step": {running, offsets{0, hour, hour}, nil, hour, true},
		"all clocks differ":     {running, offsets{hour, 2 * hour, 0}, nil, 0, true},
		"one node offline":      {running, offsets{hour, 0}, nil, 0, true},
		"isolated":              {running, offsets{hour}, nil, 0, true},
		"small skew":            {running, offsets{4 * second, 0, 0}, nil, 0, false},
		"nearly corrected":      {wrong, offsets{4 * second, 0, 0}, nil, 0, true},
		"corrected":             {wrong, offsets{0, 0, 0}, nil, 0, false},
		"wrong at start":        {state{}, offsets{hour, 0, 0}, nil, 0, true},
		"joins one node":        {state{}, offsets{-hour, 0}, offsets{0}, 0, true},
		"two nodes start":       {state{}, offsets{hour, 0}, nil, 0, true},
	} {
		r := &round{local: now, system: now.Add(c.systems[0]), members: 3}
		for _, offset := range c.systems {
			r.systems = append(r.systems, now.Add(offset))
		}
		for _, offset := range c.meshes {
			r.meshes = append(r.meshes, now.Add(offset))
		}
		s := c.before.next(r)
		if got := s.anchor.At(now).Sub(now); got != c.want || s.isWrong != c.isWrong {
			t.Errorf("%s: got the time %v and %+v, want %v and wrong %v", name, got, s, c.want, c.isWrong)
		}
	}
}

// Each of three servers in turn has the error, while none or one of the others is silent. The process has been running
// with the right time, and its own clock is right or has the same error.
func TestVote_OneWrongServerNeverMovesTime(t *testing.T) {
	now := time.Now()
	running := state{anchor: &meshtime.Anchor{Local: now, Mesh: now}}
	for _, size := range []time.Duration{300 * time.Millisecond, 900 * time.Millisecond, 4 * time.Second, 6 * time.Second, time.Hour, 50 * 8760 * time.Hour} {
		for _, offset := range []time.Duration{size, -size} {
			for _, systems := range [][]time.Time{{now.Add(offset), now, now}, {now, now.Add(offset)}, {now.Add(offset)}} {
				for _, own := range []time.Duration{0, offset} {
					s := running.next(&round{local: now, system: now.Add(own), members: 3, systems: systems})
					if got := s.anchor.Mesh.Sub(now); got != 0 {
						t.Errorf("%d replies, a server's clock off by %v and its own by %v: got a step of %v, want none", len(systems), offset, own, got)
					}
				}
			}
		}
	}
}

// Drift affects the monotonic clock too, so the anchor itself becomes wrong.
func TestVote_CorrectsDriftBeyondUncertainty(t *testing.T) {
	const ms = time.Millisecond
	now := time.Now()
	for _, c := range []struct{ drift, uncertainty, want time.Duration }{{300 * ms, ms, 0}, {-300 * ms, ms, 0}, {300 * ms, 400 * ms, 300 * ms}} {
		drifted := state{anchor: &meshtime.Anchor{Local: now, Mesh: now.Add(c.drift)}}
		s := drifted.next(&round{local: now, system: now.Add(c.drift), uncertainty: c.uncertainty, members: 3, systems: []time.Time{now.Add(c.drift), now, now}})
		if got := s.anchor.Mesh.Sub(now); got != c.want {
			t.Errorf("%+v: got an error of %v", c, got)
		}
	}
}
