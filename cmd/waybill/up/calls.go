package up

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// holdCallsTimeout limits how long a frozen client can delay the stop of a single node.
	holdCallsTimeout   = 2 * time.Second
	stopNoticeInterval = 20 * time.Millisecond
)

// holdCalls announces the stop of a single node, and waits until its clients hold back their function calls and replies.
// Otherwise one could be in transit when NATS closes the connections, and its outcome would be unknown. It always
// returns nil, because the node must stop in any case.
func (m *Mesh) holdCalls(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, holdCallsTimeout)
	defer cancel()
	if err := m.withConn(ctx, func(nc *nats.Conn) error { return m.announceStop(ctx, nc) }); err != nil {
		m.o.Logger.Warn("not all clients have confirmed the stop; their function calls may time out", "error", err)
	}
	return nil
}

// announceStop repeats the notice until all clients have unsubscribed from it.
func (m *Mesh) announceStop(ctx context.Context, nc *nats.Conn) error {
	subjects := []string{clientwire.StopSubject(protocol.LocalUser)}
	if m.RequiresLogin() {
		list, err := mesh.Call(ctx, nc, wire.OpUsers, protocol.Empty{})
		if err != nil {
			return err
		}
		for i := range list.Users {
			subjects = append(subjects, clientwire.StopSubject(list.Users[i].Name))
		}
	}
	for {
		subjects = slices.DeleteFunc(subjects, func(subject string) bool { return m.nats.Subscribers(subject) == 0 })
		if len(subjects) == 0 {
			return nil
		}
		for _, subject := range subjects {
			if err := nc.Publish(subject, nil); err != nil {
				return err
			}
		}
		if !mesh.Sleep(ctx, stopNoticeInterval) {
			return ctx.Err()
		}
	}
}
