package config

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/internal/wire"
)

// externalConsumersKey returns the external_consumers key, which every external broker that stores
// messages accepts.
func externalConsumersKey() Key {
	return Key{
		Name: "external_consumers", Kind: Flag,
		Doc: "Declares that other programs remove messages from Waybill's queues on this broker. waybill mesh reconcile then reports absent messages as inconclusive instead of missing. Default false.",
	}
}

// HasExternalConsumers reports whether the adapter sets external_consumers.
func HasExternalConsumers(a wire.Adapter) bool {
	var c struct {
		ExternalConsumers bool `json:"external_consumers"`
	}
	return json.Unmarshal(a.Config, &c) == nil && c.ExternalConsumers
}
