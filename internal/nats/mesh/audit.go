package mesh

import (
	"context"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/security/auditlog"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// headerAudited marks a request that a service sends as one step of an operation that it records in
// the audit log itself. For example, removing an observer also discards its dead letters.
const headerAudited = "Waybill-Audited"

// auditWait limits how long storing an audit log entry delays the reply to a request.
const auditWait = time.Second

// auditedKey marks the context of an operation that is recorded in the audit log.
type auditedKey struct{}

// isAuditedStep reports whether m is part of an operation that another endpoint records. Users
// cannot avoid the audit log by setting the header.
func isAuditedStep(m *nats.Msg) bool {
	return m.Header.Get(headerAudited) != "" && clientwire.UserOfInbox(m.Reply) == ""
}

// handleAndRecord passes m to h. Unless action is empty, it then records the request in the audit log.
// Recording continues after the reply if it is slow, as during an election; Service.Stop waits for it.
func handleAndRecord[Q, R any](ctx context.Context, s *Service, action string, m *nats.Msg, h handler[Q, R]) (R, error) {
	if action != "" {
		ctx = context.WithValue(ctx, auditedKey{}, true)
	}
	q, reply, err := h.handle(ctx, m.Data)
	if action == "" || isAuditedStep(m) {
		return reply, err
	}
	op := auditlog.Operation{Action: action, User: UserOf(ctx), Request: q, Reply: reply, Err: err}
	if execution, ok := strings.CutPrefix(m.Subject, clientwire.SubjectExecutionCancel); ok {
		op.Request = wire.ExecutionRequest{Execution: execution}
	}
	if skip, ok := op.Request.(clientwire.ExecutionSkipRequest); ok {
		op.Request = auditlog.Skip{
			Execution: strings.TrimPrefix(m.Subject, clientwire.SubjectExecutionSkip), All: skip.All, Messages: strings.Join(skip.MessageIDs, ","), DryRun: skip.DryRun,
		}
	}
	if signal, ok := op.Request.(clientwire.ExecutionSignalRequest); ok {
		op.Request = auditlog.Signal{Execution: strings.TrimPrefix(m.Subject, clientwire.SubjectExecutionSignal), Name: signal.Name, Replace: signal.Replace}
	}
	if actor, ok := actorField(&q); ok {
		op.SelfReported = actor.String()
	}
	recorded := make(chan struct{})
	s.requests.Go(func() {
		defer close(recorded)
		auditlog.Record(ctx, s.nc, s.o.Logger, &op)
	})
	select {
	case <-recorded:
	case <-time.After(auditWait):
	}
	return reply, err
}
