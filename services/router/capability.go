package router

import (
	"context"
	"log/slog"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivers"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// KnownBroker describes a kind of broker that this build supports.
type KnownBroker struct {
	Name         string              `json:"name"`
	Capabilities []driver.Capability `json:"capabilities"`
}

// KnownBrokers returns the supported kinds of broker, starting with builtin. It does not connect to
// any broker.
func KnownBrokers() []KnownBroker {
	adapters := drivers.All()
	known := make([]KnownBroker, 0, 1+len(adapters))
	known = append(known, KnownBroker{builtin.Name, builtin.Capabilities.List()})
	for _, k := range adapters {
		known = append(known, KnownBroker{k.Name, k.Capabilities.List()})
	}
	return known
}

// VerifyPlacement connects to the brokers of p, a mapping of queues to brokers, and disconnects
// again. It returns the error with which a router would refuse to start, such as UNAVAILABLE for an
// unreachable broker. secretsDir corresponds to Options.BrokerSecrets.
func VerifyPlacement(ctx context.Context, p wire.Placement, secretsDir string) error {
	pool := brokerpool.New(brokerpool.Options{Log: slog.New(slog.DiscardHandler), NewBroker: drivers.WithSecrets(secretsDir), OnChange: func(*brokerpool.Placement) {}})
	err := pool.Open(ctx, p)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	_ = pool.Close(ctx) // a slow disconnect does not make the placement invalid
	return err
}

func (h *host) AcceptsChains() bool { return h.ledger.Gate.Allows(format.OrderedInput) }
