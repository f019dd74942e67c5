// Package admin is the typed client for operator requests, shared by the CLI, the gateway and the
// built-in functions. It resolves the names of queues, topics and executions (pipeline runs), and
// aggregates the replies of all service instances.
package admin

import "github.com/nats-io/nats.go"

// Client sends operator requests to the services of a mesh. It is safe for concurrent use.
//
// Methods return the service's error as a *protocol.Error, UNAVAILABLE if the service is not
// running, and TIMEOUT if the context's deadline passes. An operation that timed out may still
// have taken effect.
type Client struct {
	nc *nats.Conn
}

// New returns a client that uses nc. The caller remains responsible for closing nc.
func New(nc *nats.Conn) *Client { return &Client{nc: nc} }
