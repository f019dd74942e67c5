package shard

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// newLevel4Fixture returns a shard in which the test's execution is open and began at format level 4.
func newLevel4Fixture(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t, nil)
	record := fmt.Appendf(nil, `{"state":"open","started":%d}`, time.Now().UnixMilli())
	var err error
	f.run(func(sh *shard) { err = sh.ledger.PutMetadata(wire.ExecutionKeyPrefix+runID, record, nil) })
	f.must(err)
	f.reopen()
	return f
}

func TestLevel4Execution_SurvivesReopenInEachState(t *testing.T) {
	t.Parallel()
	checkReopenInEachState(t, newLevel4Fixture(t))
}

func TestLevel4Execution_IsCancelled(t *testing.T) {
	t.Parallel()
	checkCancel(t, newLevel4Fixture(t))
}

func TestLevel4Execution_RefusesJoins(t *testing.T) {
	t.Parallel()
	f := newLevel4Fixture(t)
	f.publish(orders, "order")
	f.run(func(sh *shard) {
		shardtest.Equal(t, "error", protocol.CodeOf(sh.executions.RequireExact(runID, "joins")), protocol.CodeUnsupported)
	})
}

// No service has the dead letter that the shard has marked, as if the broker had lost it.
func TestLevel4Execution_FailsIfDeadLetterIsLost(t *testing.T) {
	t.Parallel()
	f := newLevel4Fixture(t)
	f.publish(orders, "order")
	f.run(func(sh *shard) { sh.BeforeDeadLetter(orders, uuid.New(), func() {}) })
	f.reopen()
	f.acknowledge(f.receiveRecovered(orders))
	f.wantState(wire.ExecutionRequest{Close: true, WaitMs: awaitEnd.WaitMs}, protocol.ExecutionFailed)
}
