package client

import (
	"context"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// RunEnd is the JSON payload of an OnEnd job; see Ending.
type RunEnd = protocol.RunEnd

// Ending holds the optional messages with which an execution ends. The data and headers of each are limited to 32 KiB.
// A delay, an expiry, a DedupID, a UniqueKey and a OnceKey are UNSUPPORTED.
type Ending struct {
	// Final is the final stage, a message to a Queue of the execution. It is delivered once all other messages have
	// succeeded or were skipped, and reads their results with Delivery.Results. Its result is that of the execution.
	Final *Message
	// OnEnd is a message to a Job, whose named queue must be defined. The mesh stores it each time the execution succeeds,
	// fails or is cancelled, and holds it until the execution's handlers have returned, timed out or been lost. Its Data
	// must be empty, because its payload is a RunEnd.
	OnEnd *Message
}

func (e Ending) encode(ctx context.Context, execution string) (q clientwire.Ending, err error) {
	if e.Final != nil {
		f, err := e.Final.encodeIn(ctx, execution)
		if err != nil {
			return q, err
		}
		q.Final = new(newStageMessage(f))
	}
	if e.OnEnd != nil {
		q.OnEnd, err = e.OnEnd.encodeEndJob(ctx)
	}
	return q, err
}

func (m *Message) encodeEndJob(ctx context.Context) (*protocol.EndJob, error) {
	msg, err := m.encode(ctx)
	switch {
	case err != nil:
		return nil, err
	case m.To.function == "":
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid destination of OnEnd: use a client.Job")
	case len(m.Data) > 0:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the OnEnd job cannot have data, because its payload is a RunEnd: use a header")
	case m.JobReceipt != "":
		return nil, protocol.Errorf(protocol.CodeUnsupported, "the OnEnd job cannot have a JobReceipt: use a header")
	}
	delete(msg.Header, protocol.HeaderFunction)
	queue := strings.TrimPrefix(m.To.shardKey, scope.JobsPrefix)
	return &protocol.EndJob{Queue: queue, Namespace: m.To.namespace, Function: m.To.function, Headers: firstValues(msg.Header)}, nil
}
