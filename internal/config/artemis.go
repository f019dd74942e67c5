package config

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
)

// DefaultSTOMPURL is the default Artemis URL.
const DefaultSTOMPURL = "stomp://localhost:61613"

func artemisKeys() []Key {
	admin := brokerURLKey("admin_url", "http://localhost:8161", "http", "https",
		"URL of the broker's Jolokia endpoint, which manages queues while the broker's disk is full. The default path is /console/jolokia. Requests use the credentials from url.")
	admin.Default = nil
	return slices.Concat([]Key{
		brokerURLKey("url", DefaultSTOMPURL, "stomp", "stomps", "URL of the Artemis STOMP acceptor, with user and password if required. Use stomps:// for TLS."),
		admin,
	}, tlsKeys(), durableKeys())
}

// artemisLocation identifies an Artemis broker by its server only, because its queue names have no
// prefix.
func artemisLocation(a wire.Adapter) (string, error) {
	server, _, err := splitURL("url", textOption(a, "url"), "61613", "61613")
	return server, err
}
