package router

import (
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivers"
)

// KnownBroker describes a kind of broker that this build supports.
type KnownBroker struct {
	Name         string              `json:"name"`
	Capabilities []driver.Capability `json:"capabilities"`
}

// KnownBrokers returns the supported kinds of broker, starting with builtin. It does not connect to
// any broker.
func KnownBrokers() []KnownBroker {
	known := []KnownBroker{{builtin.Name, builtin.Capabilities.List()}}
	for _, k := range drivers.All() {
		known = append(known, KnownBroker{k.Name, k.Capabilities.List()})
	}
	return known
}
