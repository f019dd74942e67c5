package natsserver

import "github.com/nats-io/nats-server/v2/server"

// JetStream returns the embedded server's JetStream configuration.
func (s *Server) JetStream() *server.JetStreamConfig { return s.nats.JetStreamConfig() }
