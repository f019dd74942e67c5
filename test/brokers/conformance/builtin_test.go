package conformance

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

func TestBuiltin(t *testing.T) {
	t.Parallel()
	b := builtin.New(protocol.DurabilityFsync, nil)
	newTarget := func() brokertest.Target { return Start(t, Options{}).Target(b.Name(), b.Capabilities()) }
	brokertest.RunOnMeshes(t, newTarget(), newTarget(), newTarget(), newTarget())
}
