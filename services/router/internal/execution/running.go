package execution

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// addProgress adds the progress of the running handlers to s. That visits all deliveries of the shard, so a listing omits it.
func (q *request) addProgress(ctx context.Context, s *protocol.ExecutionStatus) error {
	if s.InFlight == 0 {
		return nil
	}
	var all []protocol.StageProgress
	err := q.table.exec(ctx, func() { all = q.table.ProgressOf(s.Execution) })
	if err == nil {
		s.Progress = all
	}
	return err
}
