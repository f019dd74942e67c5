package client

import (
	"context"
	"encoding/json"
	"strings"

	"github.com/nats-io/nats.go"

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
	// fails or is cancelled, and holds it until the execution's handlers have returned, timed out or been lost. Its payload
	// is a RunEnd. Its Data must be empty or JSON, which arrives in the payload's field args.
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
	case len(m.Data) > 0 && !json.Valid(m.Data):
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the data of the OnEnd job is not valid JSON: send one JSON value, or no data")
	case m.JobReceipt != "":
		return nil, protocol.Errorf(protocol.CodeUnsupported, "the OnEnd job cannot have a JobReceipt: use a header")
	}
	delete(msg.Header, protocol.HeaderFunction)
	queue := strings.TrimPrefix(m.To.shardKey, scope.JobsPrefix)
	return &protocol.EndJob{Queue: queue, Namespace: m.To.namespace, Function: m.To.function, Headers: firstValues(msg.Header), Args: m.Data}, nil
}

// OnEnd sets Message.OnEnd.
func OnEnd(job Message) PublishOption { return publishOption(func(m *Message) { m.OnEnd = &job }) }

func (m *Message) setOnEndHeader(msg *nats.Msg) error {
	switch {
	case m.OnEnd == nil:
		return nil
	case m.To.function == "" || m.OnEnd.OnEnd != nil:
		return protocol.Errorf(protocol.CodeUnsupported, "only a job that is not an OnEnd job itself can have OnEnd: for an execution, set it in the start or the close")
	}
	job, err := m.OnEnd.encodeEndJob(context.Background()) // the mesh adds the trace of m
	if err != nil {
		return err
	}
	var value strings.Builder
	encoder := json.NewEncoder(&value)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(job); err != nil {
		return protocol.AsError(err)
	}
	setHeader(msg, protocol.HeaderOnEnd, strings.TrimSpace(value.String()))
	_, err = protocol.ParseOnEnd(msg.Header.Get(protocol.HeaderOnEnd))
	return err
}
