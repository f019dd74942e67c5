package config

// Values of the delay key, which selects where failed messages are held until their retry.
const (
	DelayNative = "native" // on the broker
	DelayMesh   = "mesh"   // in Waybill's own storage
)

// delayKey returns the delay key, which every durable remote broker accepts.
func delayKey() Key {
	return Key{
		Name: "delay", Default: DelayNative, Allowed: []string{DelayMesh, DelayNative},
		Doc: "Where failed messages are held until their retry: on the broker, using its own delay mechanism (native), or in Waybill's own storage, from which Waybill then delivers them (mesh).",
	}
}
