package config

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DefaultSTOMPURL is the default Artemis URL.
const DefaultSTOMPURL = "stomp://localhost:61613"

// Artemis is the configuration of the Artemis adapter.
type Artemis struct {
	URL string `json:"url"`
}

// ArtemisOf returns the Artemis configuration of a. It reports false if a is another kind of
// adapter or cannot be decoded.
func ArtemisOf(a protocol.Adapter) (Artemis, bool) {
	return decodeConfig(AdapterArtemis, a, Artemis{URL: DefaultSTOMPURL})
}

func artemisKeys() []Key {
	admin := brokerURLKey("admin_url", "http://localhost:8161", "http", "https",
		"URL of the broker's Jolokia endpoint, which manages queues while the broker's disk is full. The default path is /console/jolokia. Requests use the credentials from url.")
	admin.Default = nil
	return []Key{
		brokerURLKey("url", DefaultSTOMPURL, "stomp", "stomps", "URL of the Artemis STOMP acceptor, with user and password if required. Use stomps:// for TLS."),
		admin,
		caKey(),
		clientCertKey(),
		privateKeyKey(),
		delayKey(),
		externalConsumersKey(),
	}
}

// artemisLocation identifies an Artemis broker by its server only, because its queue names have no
// prefix.
func artemisLocation(config json.RawMessage) (string, error) {
	c, _ := ArtemisOf(protocol.Adapter{Name: AdapterArtemis, Config: config})
	server, _, err := splitURL("url", c.URL, "61613", "61613")
	return server, err
}
