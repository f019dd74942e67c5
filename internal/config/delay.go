package config

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Values of the delay key, which selects where failed messages are held until their retry.
const (
	DelayNative = "native" // on the broker
	DelayMesh   = "mesh"
)

// delayKey returns the delay key, which every durable remote broker accepts.
func delayKey() Key {
	return Key{
		Name: "delay", Default: DelayNative, Allowed: []string{DelayMesh, DelayNative},
		Doc: "Where failed messages are held until their retry: on the broker, using its own delay mechanism (native), or in the mesh, which then delivers them (mesh).",
	}
}

// IsMeshDelay reports whether the adapter's failed messages are held in the mesh until their retry.
func IsMeshDelay(a protocol.Adapter) bool {
	var c struct {
		Delay string `json:"delay"`
	}
	return json.Unmarshal(a.Config, &c) == nil && c.Delay == DelayMesh
}
