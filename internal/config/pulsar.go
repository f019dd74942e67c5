package config

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Defaults for the Pulsar service URL, admin URL and redelivery delay.
const (
	DefaultPulsarURL      = "pulsar://localhost:6650"
	DefaultPulsarAdminURL = "http://localhost:8080"
	DefaultPulsarDelayMs  = 1000
)

func pulsarKeys() []Key {
	return slices.Concat([]Key{
		brokerURLKey("url", DefaultPulsarURL, "pulsar", "pulsar+ssl", "Pulsar service URL. Use pulsar://token:TOKEN@… for token authentication and pulsar+ssl:// for TLS."),
		brokerURLKey("admin_url", DefaultPulsarAdminURL, "http", "https", "URL of the Pulsar admin API. Requests use the token from url."),
	}, tlsKeys(), []Key{
		{Name: "tenant", Default: scope.DefaultPulsarTenant, Check: scope.CheckToken, Doc: "Pulsar tenant that owns the namespace."},
		{Name: "namespace", Default: scope.DefaultPulsarNamespace, Check: scope.CheckToken, Doc: "Pulsar namespace for the topics. It must already exist."},
		{
			Name: "negative_ack_redelivery_delay_ms", Kind: Number, Default: int64(DefaultPulsarDelayMs), Min: 1, Max: maxMillis,
			Doc: "Delay before a retry if the queue sets no backoff_ms, in milliseconds. Applies when delay is native.",
		},
	}, durableKeys())
}

// pulsarLocation identifies a Pulsar broker by its server, tenant and namespace.
func pulsarLocation(a wire.Adapter) (string, error) {
	server, _, err := splitURL("url", textOption(a, "url"), "6650", "6651")
	if err != nil {
		return "", err
	}
	return server + "/" + textOption(a, "tenant") + "/" + textOption(a, "namespace"), nil
}
