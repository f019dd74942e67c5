package config

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// caKey returns the ca_file key, which every broker that supports TLS accepts.
func caKey() Key {
	return Key{
		Name: "ca_file", Check: NotEmpty,
		Doc: "Path, on the routers' hosts, of a PEM file with CA certificates to trust in addition to the system's.",
	}
}

// CAFileOf returns the adapter's ca_file, or "" if it is not set.
func CAFileOf(a protocol.Adapter) string {
	var c struct {
		CAFile string `json:"ca_file"`
	}
	if json.Unmarshal(a.Config, &c) != nil {
		return ""
	}
	return c.CAFile
}
