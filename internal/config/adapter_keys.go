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

// durableKeys returns the keys that every remote broker that stores messages accepts.
func durableKeys() []Key {
	return []Key{
		{
			Name: "delay", Default: DelayNative, Allowed: []string{DelayMesh, DelayNative},
			Doc: "Where failed messages are held until their retry: on the broker, using its own delay mechanism (native), or in Waybill's own storage, from which Waybill then delivers them (mesh).",
		},
		{
			Name: "external_consumers", Kind: Flag,
			Doc: "Declares that other programs remove messages from Waybill's queues on this broker. waybill mesh reconcile then reports absent messages as inconclusive instead of missing. Default false.",
		},
	}
}

// HasExternalConsumers reports whether the adapter sets external_consumers.
func HasExternalConsumers(a wire.Adapter) bool {
	var c struct {
		ExternalConsumers bool `json:"external_consumers"`
	}
	return json.Unmarshal(a.Config, &c) == nil && c.ExternalConsumers
}

// tlsKeys returns the keys that every broker that supports TLS accepts.
func tlsKeys() []Key {
	return []Key{
		{Name: "ca_file", Check: NotEmpty, Doc: "Path, on the routers' hosts, of a PEM file with CA certificates to trust in addition to the system's."},
		{Name: "cert_file", Check: NotEmpty, Doc: "Path, on the routers' hosts, of a PEM client certificate. It is the login if the URL has no credentials. Requires key_file and a TLS URL."},
		{Name: "key_file", Check: NotEmpty, Doc: "Path, on the routers' hosts, of the unencrypted PEM private key of cert_file."},
	}
}
