package publish

import (
	"log/slog"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// Sender sends NATS messages. *nats.Conn implements it.
type Sender interface {
	PublishMsg(m *nats.Msg) error
}

// Replier refuses publishes and counts them. It is safe for concurrent use.
type Replier struct {
	conn    Sender
	log     *slog.Logger
	refused atomic.Uint64
}

// NewReplier returns a replier that sends on conn.
func NewReplier(conn Sender, log *slog.Logger) *Replier { return &Replier{conn: conn, log: log} }

// Refuse ends the span of p and replies with err in the format that its sender expects.
func (r *Replier) Refuse(p *Request, err error) {
	tracing.EndPublish(p.Span, "", err)
	switch {
	case p.IsCall:
		r.RefuseCall(p.Reply, err)
	case p.Stamp.IsChained && protocol.CodeOf(err) == protocol.CodeUnsupported:
		r.send(p.Reply, errorMessage(err)) // counting it would raise an alert, although the producer continues without a chain
	default:
		r.RefusePublish(p.Reply, err)
	}
}

// RefusePublish replies to a plain publish with err.
func (r *Replier) RefusePublish(reply string, err error) { r.refuse(reply, errorMessage(err)) }

func errorMessage(err error) *nats.Msg {
	return &nats.Msg{Data: protocol.MarshalErrorBody(protocol.AsError(err))}
}

// RefuseCall replies with err in the error format of functions.
func (r *Replier) RefuseCall(reply string, err error) { r.refuse(reply, mesh.ErrorReply(err)) }

// Drop counts a publish that is refused without a reply.
func (r *Replier) Drop() { r.refused.Add(1) }

// Refused returns the number of refused publishes.
func (r *Replier) Refused() uint64 { return r.refused.Load() }

func (r *Replier) refuse(reply string, m *nats.Msg) {
	r.refused.Add(1)
	r.send(reply, m)
}

func (r *Replier) send(reply string, m *nats.Msg) {
	if reply == "" {
		return
	}
	m.Subject = reply
	if err := r.conn.PublishMsg(m); err != nil {
		r.log.Debug("failed to send publish error", "error", err)
	}
}
