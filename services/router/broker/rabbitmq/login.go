//go:build !no_rabbitmq

package rabbitmq

import (
	"cmp"
	"crypto/tls"
	"net/url"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// URL parameters that the driver reads itself.
const (
	mechanismParameter  = "auth_mechanism"
	serverNameParameter = "server_name_indication"
)

var urlSpec = driverutil.URLSpec{
	Key: "amqp_url", Default: "amqp://localhost:5672", Scheme: "amqp", Port: "5672", TLSScheme: "amqps", TLSPort: "5671",
	Parameters: []string{mechanismParameter, "channel_max", "heartbeat", serverNameParameter},
}

// initLogin applies the options that select the broker and the login. It returns INVALID_ARGS for a
// URL parameter that cannot take effect.
func (b *Broker) initLogin(c driver.Config) error {
	if err := b.InitEndpoints(c, urlSpec); err != nil {
		return err
	}
	at := b.Endpoints.URL()
	uri, err := amqp.ParseURI(at.String())
	if err != nil { // not quoted, because parameter values are treated as secrets
		return b.Errorf(protocol.CodeInvalidArgs, "has an invalid amqp_url; heartbeat and channel_max must be integers from 0 to 65535")
	}
	b.vhost, b.heartbeat = uri.Vhost, heartbeat
	if requested, err := time.ParseDuration(at.Query().Get("heartbeat") + "s"); err == nil {
		b.heartbeat = max(heartbeat, cmp.Or(requested, time.Minute)) // 0 selects the broker's interval, by default a minute
	}
	b.Address += "/" + strings.TrimPrefix(uri.Vhost, "/")
	if serverName(at) != "" && !b.Endpoints.IsTLS() {
		return b.Errorf(protocol.CodeInvalidArgs, "has the parameter %s, which needs TLS; use the scheme amqps", serverNameParameter)
	}
	for _, mechanism := range uri.AuthMechanism {
		switch strings.ToLower(mechanism) {
		case "plain", "amqplain":
		case "external":
			if b.TLS.Certificate() == nil {
				return b.Errorf(protocol.CodeInvalidArgs, "has %s=external, which needs a client certificate; set cert_file and key_file", mechanismParameter)
			}
		default:
			return b.Errorf(protocol.CodeInvalidArgs, "has an invalid %s; use plain, amqplain or external", mechanismParameter)
		}
	}
	return nil
}

// tlsConfig returns the TLS configuration for one connection to at.
func (l *links) tlsConfig(at *url.URL) *tls.Config {
	c := l.TLS.Config()
	c.ServerName = serverName(at) // if it is empty, the library uses the host
	return c
}

// serverName returns the name that the URL requires in the broker's certificate, or "" for the host.
// RabbitMQ's URI specification reserves the value "disable".
func serverName(at *url.URL) string {
	if name := at.Query().Get(serverNameParameter); name != "disable" {
		return name
	}
	return ""
}

// mechanisms returns EXTERNAL if the client certificate is the only login. Otherwise it returns nil,
// and the library selects the mechanisms from the URL.
func (l *links) mechanisms(at *url.URL) []amqp.Authentication {
	if at.User == nil && !at.Query().Has(mechanismParameter) && l.TLS.Certificate() != nil {
		return []amqp.Authentication{&amqp.ExternalAuth{}}
	}
	return nil
}
