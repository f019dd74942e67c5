// Package redis implements topics on Redis Pub/Sub. Messages are not stored, so there are no
// queues, retries or dead letters.
//
// Each topic is a Redis channel. The topic's shard subscribes to the channel while the topic has an
// observer or listener, and keeps received messages in memory until a worker has handled them.
// Messages that arrive without a consumer, or faster than they are consumed, are dropped and
// counted.
package redis

import (
	"cmp"
	"log/slog"
)

// Name is the adapter name.
const Name = "redis"

// DefaultURL is the default broker address.
const DefaultURL = "redis://localhost:6379"

// Options configures New.
type Options struct {
	// Name identifies the broker in ledger metadata and must never change. The default is the
	// adapter name.
	Name string
	// DisplayName is the name used in logs and errors. The default is Name.
	DisplayName string
	// URL is the server's address: redis://, or rediss:// for TLS, with a user and password if
	// required. The default is DefaultURL. The password is never displayed.
	URL string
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
