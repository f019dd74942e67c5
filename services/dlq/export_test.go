package dlq

import (
	"context"

	"github.com/waybill-mq/waybill/internal/ops/task"
	"github.com/waybill-mq/waybill/internal/wire"
)

// Apply redrives or discards one batch, as a task does.
func (s *Service) Apply(ctx context.Context, q wire.DLQApplyRequest) (wire.DLQApplyReply, error) {
	return s.apply(ctx, q)
}

// Step runs the first batch of a redrive or discard task.
func (s *Service) Step(ctx context.Context, t *wire.Task) (task.Result, error) {
	return deadLetterTasks{s}.Step(ctx, t, "", maxApplyBatch)
}
