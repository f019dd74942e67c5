package router

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	providerCheckTimeout = 2 * time.Second        // wait for the first reply
	providerCheckStall   = 100 * time.Millisecond // wait for each further reply
)

// checkProvider returns CONFLICT if a program other than Waybill serves the NATS subject for
// enqueueing jobs, because NATS would split the jobs between that program and the routers. It sends
// an empty request: a Waybill router rejects it with an error code, whereas other programs accept
// it or fail without a code.
func (s *Service) checkProvider(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, providerCheckTimeout)
	defer cancel()
	subject := clientwire.FunctionSubject(protocol.DefaultNamespace, protocol.FunctionEnqueue)
	replies, _, err := mesh.Gather(ctx, s.conn, subject, protocol.Empty{}, mesh.AtLeast[json.RawMessage](1, providerCheckStall))
	if len(replies) == 0 && !errors.Is(err, &protocol.Error{Code: protocol.CodeInternal}) {
		return nil
	}
	return protocol.Errorf(protocol.CodeConflict, "another program on this NATS serves %s (%s) and would receive some of the jobs: stop it or use a different NATS", protocol.FunctionEnqueue, subject)
}
