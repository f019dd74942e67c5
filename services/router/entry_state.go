package router

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// EntryState returns the delivery state of a message.
func (o *shardHandle) EntryState(ctx context.Context, q protocol.EntryRequest) (protocol.EntryState, error) {
	return queryShard(ctx, o, func(sh *shard) protocol.EntryState { return sh.describeEntry(ledger.Key(q.Key)) })
}

func (sh *shard) describeEntry(key ledger.Key) protocol.EntryState {
	e := sh.entryByKey(key)
	if e == nil {
		return protocol.EntryState{}
	}
	state := protocol.EntryState{State: protocol.StateReady, Requeued: int(sh.requeueCounts[key]), Consumers: len(sh.queueOf(e).consumers)}
	switch at := e.OwnerState.(type) {
	case *delivery:
		state.State = protocol.StateInFlight
		if at.stage == stageDeciding || at.stage == stageRecording {
			state.State = protocol.StateDeciding
		}
		if at.consumer != nil {
			state.Worker, state.WorkerID = at.consumer.worker.Name, at.consumer.worker.ID
			state.Since = time.Unix(0, sh.wall-(sh.now-at.started)).UTC()
		}
	case entryState:
		state.State = entryStateNames[at]
		if at == statePaused {
			state.Due = time.Unix(0, e.Due).UTC()
		}
	}
	if e.Decided {
		state.State = protocol.StateInHandover
	}
	return state
}

var entryStateNames = map[entryState]string{
	stateLoading: protocol.StateReady, stateRecovering: protocol.StateRecovering, statePaused: protocol.StatePaused,
	stateSettled: protocol.StateEnded, stateUnreadable: protocol.StateUnreadable, stateOrphaned: protocol.StateDeciding,
}
