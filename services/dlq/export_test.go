package dlq

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Apply redrives or discards one batch, as a task does.
func (s *Service) Apply(ctx context.Context, q protocol.DLQApplyRequest) (protocol.DLQApplyReply, error) {
	return s.apply(ctx, q)
}
