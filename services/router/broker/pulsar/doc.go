// Package pulsar stores queues on Apache Pulsar.
//
// Each queue is a Pulsar topic with one Shared subscription, or Key_Shared for a FIFO queue, which
// its shard consumes. A Waybill topic is a Pulsar topic with one subscription per observer or
// consumer group. Each subscriber also has its own topic for retries and redriven messages. A
// failed message is sent again with delayed delivery, and an exhausted one is sent to <topic>-dlq.
// The original is acknowledged once the broker confirms the copy. The driver never sends negative
// acknowledgments. Attempts are counted in a message property, so the broker's redelivery count is
// ignored.
//
// The driver also needs Pulsar's HTTP admin API, which is the only way to count, list and delete
// topics and subscriptions.
package pulsar

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// Name is the adapter name.
const Name = "pulsar"

// The default broker addresses.
const (
	DefaultURL      = "pulsar://localhost:6650"
	DefaultAdminURL = "http://localhost:8080"
)

// DefaultRetryDelay is the default delay before a failed message is retried.
const DefaultRetryDelay = time.Second

// Options configures New.
type Options struct {
	// Name identifies the broker in ledger metadata and must never change. The default is the
	// adapter name.
	Name string
	// DisplayName is the name used in logs and errors. The default is Name.
	DisplayName string
	// URL is the broker's address: pulsar://, or pulsar+ssl:// for TLS, with a JSON Web Token as
	// the password if required. AdminURL is the http:// or https:// address of the admin API, which
	// uses the same token. The defaults are DefaultURL and DefaultAdminURL. The token is never
	// displayed.
	URL, AdminURL string
	// Tenant and Namespace contain the topics. The defaults are "public" and "default".
	Tenant, Namespace string
	// RetryDelay is the delay before every retry, in whole milliseconds. The default is
	// DefaultRetryDelay.
	RetryDelay time.Duration
	// MeshDelay holds delayed retries in the mesh instead, each with its own delay.
	MeshDelay bool
	// CAFile optionally names a PEM file of CA certificates to trust in addition to the system
	// roots.
	CAFile string
	Logger *slog.Logger // nil disables logging
}

func (o Options) withDefaults() Options {
	o.Name, o.URL, o.AdminURL = cmp.Or(o.Name, Name), cmp.Or(o.URL, DefaultURL), cmp.Or(o.AdminURL, DefaultAdminURL)
	o.DisplayName = cmp.Or(o.DisplayName, o.Name)
	o.Tenant, o.Namespace = cmp.Or(o.Tenant, scope.DefaultPulsarTenant), cmp.Or(o.Namespace, scope.DefaultPulsarNamespace)
	o.RetryDelay = cmp.Or(o.RetryDelay, DefaultRetryDelay)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	return o
}
