package execution

import (
	"context"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// stepCounter is a Shard that counts the calls on its goroutine.
type stepCounter struct {
	Shard

	steps int
}

func (s *stepCounter) Call(_ context.Context, f func(done func())) error {
	s.steps++
	f(func() {})
	return nil
}

func TestList_VisitsOnlyTheSelectedApplications(t *testing.T) {
	shard := &stepCounter{}
	table := &Table{Shard: shard}
	add := func(id, application string) *run {
		r := table.activate(&run{id: id, State: protocol.ExecutionOpen, Application: application})
		table.byApplication.add(r)
		return r
	}
	addEnded := func(id, application string) {
		table.summaries.add(&run{id: id, State: protocol.ExecutionSucceeded, Application: application}, wire.Usage{}, new(clock.Tick))
	}
	for i := range 3 * shardhost.StepSize {
		add(strconv.Itoa(i), "shop-admin")
		addEnded("ended-"+strconv.Itoa(i), "shop-admin")
	}
	own := add("own", "shop")
	addEnded("ended", "shop")
	if got, err := table.list(t.Context(), wire.Applications{"shop"}); err != nil || len(got) != 2 || shard.steps != 1 {
		t.Errorf("got %d executions in %d steps and %v, want 2 in 1 step", len(got), shard.steps, err)
	}
	if got, err := table.list(t.Context(), nil); err != nil || len(got) != 6*shardhost.StepSize+2 {
		t.Errorf("got %d executions of all applications and %v, want %d", len(got), err, 6*shardhost.StepSize+2)
	}
	table.byApplication.remove(own)
	if got := len(table.byApplication.ids); got != 1 {
		t.Errorf("got an index of %d applications after the last execution of one, want 1", got)
	}
}
