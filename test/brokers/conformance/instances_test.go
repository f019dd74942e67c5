//go:build integration

package conformance

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
)

// TestBuiltin_Secured runs the suite with TLS, authentication and least-privilege users. With two
// instances of each service, it also covers requests that one instance forwards to the other.
func TestBuiltin_Secured(t *testing.T) {
	t.Parallel()
	b := builtin.New(protocol.DurabilityFsync, nil)
	brokertest.Run(t, Start(t, Options{Instances: 2, Secured: true}).Target(b.Name(), b.Capabilities()))
}

// TestBuiltin_TwoInstances repeats TestBuiltin_Secured without TLS and authentication.
// Only `make test-race-suites` runs it.
func TestBuiltin_TwoInstances(t *testing.T) {
	t.Parallel()
	b := builtin.New(protocol.DurabilityFsync, nil)
	brokertest.Run(t, Start(t, Options{Instances: 2}).Target(b.Name(), b.Capabilities()))
}
