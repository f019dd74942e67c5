package admin

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// StartTask starts a task of the kind wire.TaskRedrive or wire.TaskDiscard. It starts none
// and returns NOT_FOUND for an unknown queue, topic or execution, and
// UNAVAILABLE if the matching dead letters cannot be counted.
func StartTask(ctx context.Context, nc *nats.Conn, kind string, q wire.TaskStartRequest) (wire.Task, error) {
	subject, known := map[string]string{wire.TaskRedrive: wire.OpTaskRedrive.Subject, wire.TaskDiscard: wire.OpTaskDiscard.Subject}[kind]
	if !known {
		return wire.Task{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid task kind %.64q: must be %s or %s", kind, wire.TaskRedrive, wire.TaskDiscard)
	}
	if err := CheckExists(ctx, nc, SourceOf(q.Selector)); err != nil {
		return wire.Task{}, err
	}
	return mesh.Request[wire.Task](ctx, nc, subject, q)
}
