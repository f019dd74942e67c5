package router

import (
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
)

// KnownBroker describes a kind of broker that this build supports.
type KnownBroker struct {
	Name         string              `json:"name"`
	Capabilities []broker.Capability `json:"capabilities"`
}

// KnownBrokers returns the supported kinds of broker, starting with builtin. It does not connect to
// any broker.
func KnownBrokers() []KnownBroker {
	known := make([]KnownBroker, 1, 1+len(adapters))
	known[0] = KnownBroker{builtin.Name, builtin.Capabilities.List()}
	for _, k := range adapters {
		known = append(known, KnownBroker{k.kind, k.capabilities.List()})
	}
	return known
}
