//go:build !no_pulsar

package pulsar

import (
	"context"
	"net/url"
	"strings"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// addressClient holds the clients for one address. The library accepts several addresses, but uses
// them in turn even if one is down. Behind a proxy, it can then select the failed address for every
// producer and consumer.
type addressClient struct {
	main  pulsar.Client
	probe pulsar.Client // has short timeouts
}

func (c addressClient) close() {
	c.main.Close()
	c.probe.Close()
}

// client returns the client for the address in use. Producers and consumers do not reconnect, so
// those of a failed address are replaced through it.
func (b *Broker) client() pulsar.Client { return b.clients[b.Endpoints.Current()].main }

// openClients creates the clients, which connect on first use, and starts the failover between
// their addresses.
func (b *Broker) openClients(o pulsar.ClientOptions) (err error) {
	scheme, addresses := b.Endpoints.URL().Scheme, b.Endpoints.Addresses()
	b.clients = make(map[string]addressClient, len(addresses))
	timeout := dialTimeout
	if len(addresses) > 1 { // giving up costs only a switch of the address
		timeout = handshakeTimeout
	}
	for _, address := range addresses {
		var c addressClient
		o.URL = scheme + "://" + address
		if c.main, err = pulsar.NewClient(o); err != nil {
			return err
		}
		if c.probe, err = pulsar.NewClient(probeOptions(o, o.URL, timeout)); err != nil {
			c.main.Close()
			return err
		}
		b.clients[address] = c
	}
	if len(addresses) > 1 {
		b.Running.Go(func() { b.monitorAddress(b.Ctx) })
	}
	return nil
}

// probeOptions returns the options of a client that gives up after timeout. The keepalive interval
// limits the wait for the server's first reply.
func probeOptions(o pulsar.ClientOptions, serviceURL string, timeout time.Duration) pulsar.ClientOptions {
	o.URL, o.ConnectionTimeout, o.OperationTimeout, o.KeepAliveInterval = serviceURL, timeout, timeout, timeout
	return o
}

// probe checks that a broker answers a lookup. The topic does not exist, which is an error on a broker that does not
// create topics automatically.
func (b *Broker) probe(client pulsar.Client) error {
	_, err := client.TopicPartitions("persistent://" + b.admin.namespace + "/waybill")
	if err != nil && strings.Contains(err.Error(), "TopicNotFound") {
		return nil
	}
	return err
}

// probeAddresses returns an error unless an address answers a lookup. It switches to another address if the one in use fails.
func (b *Broker) probeAddresses(ctx context.Context) error {
	return b.Endpoints.Try(ctx, func(_ context.Context, at *url.URL) error { return b.probe(b.clients[at.Host].probe) })
}

// monitorAddress replaces a failed address without waiting for the admin API, which can hang on the same host.
func (b *Broker) monitorAddress(ctx context.Context) {
	for driverutil.Sleep(ctx, healthCheckInterval) {
		if err := b.probeAddresses(ctx); err != nil {
			b.Log.Debug("no broker address responds to lookups", "error", err)
		}
	}
}
