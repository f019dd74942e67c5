package relay

import (
	"context"
	"log/slog"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/nodewatch"
)

// Mesh is a client that also reports the state of its connection.
type Mesh struct {
	*client.Client

	conn atomic.Pointer[nats.Conn]
}

// Connect checks the table and then calls connect, and repeats both while either is unavailable. It returns
// any other error of Table.Check or connect, or the error of ctx.
func Connect(ctx context.Context, table *Table, connect func(...client.Option) (*client.Client, error), log *slog.Logger) (*Mesh, error) {
	for attempt := 1; ; attempt++ {
		m, err := &Mesh{}, table.Check(ctx)
		if err == nil {
			// The client later opens other connections with the same options, to check its credentials.
			m.Client, err = connect(client.Name("relay"), client.NATS(nats.ConnectHandler(func(nc *nats.Conn) { m.conn.CompareAndSwap(nil, nc) })))
		}
		switch {
		case err == nil:
			return m, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case protocol.CodeOf(err) != protocol.CodeUnavailable:
			return nil, err
		}
		log.Warn("failed to start the relay; retrying", "error", err)
		sleep(ctx, nodewatch.Backoff(maxBackoff)(attempt))
	}
}

func (m *Mesh) isConnected() bool {
	nc := m.conn.Load()
	return nc == nil || nc.IsConnected() // the connect handler runs asynchronously
}
