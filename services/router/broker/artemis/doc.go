// Package artemis stores queues on Apache ActiveMQ Artemis, using STOMP 1.2.
//
// Each queue is a durable anycast queue that its shard consumes. A topic is a multicast address
// with one divert per observer or consumer group, each leading to a separate queue. A failed
// message is sent again as a scheduled message, and an exhausted one is sent to <queue>.dlq. The
// original is acknowledged once the broker confirms the copy.
//
// The driver never sends NACK, which destroys the message, and never acknowledges on an ended
// subscription, which closes the connection. Attempts are counted in a message header, so the
// broker's delivery count is ignored.
package artemis

import (
	"cmp"
	"log/slog"
)

// Name is the adapter name.
const Name = "artemis"

// DefaultURL is the default broker address.
const DefaultURL = "stomp://localhost:61613"

// Options configures New.
type Options struct {
	// Name identifies the broker in ledger metadata and must never change. The default is the
	// adapter name.
	Name string
	// DisplayName is the name used in logs and errors. The default is Name.
	DisplayName string
	// URL is the address of the STOMP acceptor: stomp://, or stomps:// for TLS, with a user and
	// password if required. The default is DefaultURL. The password is never displayed.
	URL string
	// MeshDelay holds delayed retries in the mesh instead of on the broker.
	MeshDelay bool
	// CAFile optionally names a PEM file of CA certificates to trust in addition to the system
	// roots.
	CAFile string
	Logger *slog.Logger // nil disables logging
}

func (o Options) withDefaults() Options {
	o.Name, o.URL = cmp.Or(o.Name, Name), cmp.Or(o.URL, DefaultURL)
	o.DisplayName = cmp.Or(o.DisplayName, o.Name)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	return o
}
