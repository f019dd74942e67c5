package config

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/internal/wire"
)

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

// caKey returns the ca_file key, which every broker that supports TLS accepts.
func caKey() Key {
	return Key{
		Name: "ca_file", Check: NotEmpty,
		Doc: "Path, on the routers' hosts, of a PEM file with CA certificates to trust in addition to the system's.",
	}
}

// clientCertKey returns the cert_file key, which every broker that supports TLS accepts.
func clientCertKey() Key {
	return Key{
		Name: "cert_file", Check: NotEmpty,
		Doc: "Path, on the routers' hosts, of a PEM client certificate. It is the login if the URL has no credentials. Requires key_file and a TLS URL.",
	}
}

// privateKeyKey returns the key_file key, which accompanies cert_file.
func privateKeyKey() Key {
	return Key{
		Name: "key_file", Check: NotEmpty,
		Doc: "Path, on the routers' hosts, of the unencrypted PEM private key of cert_file.",
	}
}
