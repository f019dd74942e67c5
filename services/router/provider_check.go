package router

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// providerCheckTimeout limits how long the startup waits for the first reply.
const providerCheckTimeout = 2 * time.Second

// checkProvider detects whether a program other than Waybill serves the NATS subject for enqueueing jobs,
// because NATS would split the jobs between that program and the routers. It sends an empty request: a Waybill
// router rejects it with an error code, whereas other programs accept it or fail without a code.
//
// The number of subscribers is unknown, so no wait could prove that all have replied. checkProvider returns CONFLICT
// if the first reply is from another program. Any later reply of that kind ends the router with the same error.
func (s *Service) checkProvider(ctx context.Context) error {
	subject, first := clientwire.FunctionSubject(protocol.DefaultNamespace, protocol.FunctionEnqueue), make(chan error, 1)
	replies, err := s.conn.Subscribe(s.conn.NewInbox(), func(m *nats.Msg) { // ends with the connection
		var conflict error
		if isForeignReply(m) {
			conflict = protocol.Errorf(protocol.CodeConflict, "another program on this NATS serves %s (%s) and would receive some of the jobs: stop it or use a different NATS", protocol.FunctionEnqueue, subject)
			s.lifecycle.End(conflict)
		}
		select {
		case first <- conflict:
		default:
		}
	})
	if err == nil {
		err = s.conn.PublishRequest(mesh.Subject(s.conn, subject), replies.Subject, []byte("{}"))
	}
	if err != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "failed to check for other providers of %s: %v; check the connection to NATS", protocol.FunctionEnqueue, err)
	}
	select {
	case err = <-first:
	case <-time.After(providerCheckTimeout):
	case <-ctx.Done(): // the next step reports it
	}
	return err
}

// isForeignReply reports whether m is neither a router's refusal nor the server's "no responders" status.
func isForeignReply(m *nats.Msg) bool {
	if refusal := protocol.ParseErrorBody(m.Data); refusal != nil {
		return refusal.Code == protocol.CodeInternal
	}
	return len(m.Data) > 0 || m.Header.Get(protocol.HeaderStatus) == ""
}
