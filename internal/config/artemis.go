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
	return []Key{
		brokerURLKey("url", DefaultSTOMPURL, "stomp", "stomps", "URL of the Artemis STOMP acceptor, with user and password if required. Use stomps:// for TLS."),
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
