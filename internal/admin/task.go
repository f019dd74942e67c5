package admin

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// StartTask starts a task of the kind protocol.TaskRedrive or protocol.TaskDiscard. It starts none
// and returns NOT_FOUND for an unknown queue, topic or execution, and
// UNAVAILABLE if the matching dead letters cannot be counted.
func StartTask(ctx context.Context, nc *nats.Conn, kind string, q protocol.TaskStartRequest) (protocol.Task, error) {
	subject, known := map[string]string{protocol.TaskRedrive: protocol.OpTaskRedrive.Subject, protocol.TaskDiscard: protocol.OpTaskDiscard.Subject}[kind]
	if !known {
		return protocol.Task{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid task kind %.64q: must be %s or %s", kind, protocol.TaskRedrive, protocol.TaskDiscard)
	}
	if err := CheckExists(ctx, nc, SourceOf(q.Selector)); err != nil {
		return protocol.Task{}, err
	}
	return mesh.Request[protocol.Task](ctx, nc, subject, q)
}
