package execution

import (
	"context"
	"math"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/history"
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
	table := &Table{Shard: shard, History: &history.Archive{Now: func() int64 { return 0 }}}
	table.Connect()
	defer table.Close()
	add := func(id, application string) *run {
		r := table.activate(&run{id: id, State: protocol.ExecutionOpen, Application: application})
		table.byApplication.add(r)
		return r
	}
	addEnded := func(id, application string) {
		table.retention.add(&run{id: id, State: protocol.ExecutionSucceeded, Application: application}, wire.Usage{}, new(clock.Tick))
	}
	for i := range 3 * shardhost.StepSize {
		add(strconv.Itoa(i), "shop-admin")
		addEnded("ended-"+strconv.Itoa(i), "shop-admin")
	}
	own := add("own", "shop")
	addEnded("ended", "shop")
	list := func(applications ...string) int {
		l := listing{selection: history.Page{Limit: math.MaxInt32, States: math.MaxUint8, Applications: applications}, tables: make(map[string]*Table)}
		l.collect(t.Context(), table)
		return len(l.selection.Items())
	}
	if got := list("shop"); got != 2 || shard.steps != 2 {
		t.Errorf("got %d executions in %d steps, want 2 in one step for the ledger and one for the history", got, shard.steps)
	}
	if got := list(); got != 6*shardhost.StepSize+2 {
		t.Errorf("got %d executions of all applications, want %d", got, 6*shardhost.StepSize+2)
	}
	table.byApplication.remove(own)
	if got := len(table.byApplication.ids); got != 1 {
		t.Errorf("got an index of %d applications after the last execution of one, want 1", got)
	}
}
