package dlq

import (
	"context"

	"github.com/waybill-mq/waybill/internal/wire"
)

// Apply redrives or discards one batch, as a task does.
func (s *Service) Apply(ctx context.Context, q wire.DLQApplyRequest) (wire.DLQApplyReply, error) {
	return s.apply(ctx, q)
}
