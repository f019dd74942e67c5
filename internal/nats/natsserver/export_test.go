package natsserver

import (
	"cmp"
	"net"
	"strconv"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/wire"
)

// JetStream returns the embedded server's JetStream configuration.
func (s *Server) JetStream() *server.JetStreamConfig { return s.nats.JetStreamConfig() }

// AnnouncedAddress returns the address that a cluster node with the options o announces to clients,
// or "" if it announces none.
func (o Options) AnnouncedAddress() string {
	so := o.server(o.Name)
	if o.TLS != nil {
		so.Host, so.Port = "127.0.0.1", 1 // the plaintext port behind the TLS listener
	}
	o.configureCluster(so, o.Port)
	if so.Cluster.NoAdvertise {
		return ""
	}
	return cmp.Or(so.ClientAdvertise, net.JoinHostPort(so.Host, strconv.Itoa(so.Port)))
}

// LogWarning logs text as the embedded server does.
func (s *Server) LogWarning(text string) { s.nats.Warnf("%s", text) }

// Fault returns the damage that the node has found, or nil.
func (s *Server) Fault() *wire.NodeFault { return s.fault.Load() }

// WriteError describes the error that has disabled a part of the store, or returns "".
func (s *Server) WriteError() string { return s.writeError() }

// LogErrorf logs an error as the embedded server does.
func (s *Server) LogErrorf(format string, v ...any) { s.nats.Errorf(format, v...) }

// DiscardLog hides the embedded server's log from this package.
func (s *Server) DiscardLog() { s.nats.SetLogger(nil, false, false) }
