package execution

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

func TestChecks_BusyLargeRunDelaysCheckByOneTick(t *testing.T) {
	c := &checks{clock: new(clock.Tick)}
	small, large := &run{id: "small"}, &run{id: "large", queues: make(nameSet, shardhost.StepSize)}
	active := map[string]*run{small.id: small, large.id: large}
	c.touch(small)
	for tick, want := range []string{"large", "small large"} {
		c.touch(large)
		var got []string
		c.tick(active, func(r *run) { got = append(got, r.id) })
		if strings.Join(got, " ") != want {
			t.Errorf("tick %d: got the checks %v, want %q", tick, got, want)
		}
	}
}

func TestChecks_IntervalDoublesUntilAnEvent(t *testing.T) {
	c, r := &checks{clock: new(clock.Tick)}, &run{id: "a"}
	active := map[string]*run{r.id: r}
	var got []time.Duration
	for i := range 5 {
		if i == 4 {
			c.touch(r)
			c.tick(active, func(*run) {})
		}
		c.later(r, 4*minCheckInterval)
		got, c.clock.Now = append(got, time.Duration(c.next()-c.clock.Now)/minCheckInterval), c.next()
		c.tick(active, func(*run) {})
	}
	if want := []time.Duration{1, 2, 4, 4, 1}; !slices.Equal(got, want) {
		t.Errorf("got intervals of %d times the minimum, want %d", got, want)
	}
}
