package execution

import (
	"context"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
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
		r := table.activate(&run{id: id, ExecutionRecord: wire.ExecutionRecord{State: protocol.ExecutionOpen, Application: application}})
		table.byApplication.add(r)
		return r
	}
	for i := range 3 * shardhost.StepSize {
		add(strconv.Itoa(i), "shop-admin")
	}
	own := add("own", "shop")
	if got, err := table.list(t.Context(), wire.Applications{"shop"}); err != nil || len(got) != 1 || shard.steps != 1 {
		t.Errorf("got %d executions in %d steps and %v, want 1 in 1 step", len(got), shard.steps, err)
	}
	table.byApplication.remove(own)
	if got := len(table.byApplication.ids); got != 1 {
		t.Errorf("got an index of %d applications after the last execution of one, want 1", got)
	}
}
