//go:build !no_pulsar

package pulsar

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

const (
	dialTimeout = 5 * time.Second
	greetTime   = 3 * time.Second
	// callTimeout is how long the broker may take for what is asked of it.
	callTimeout = 10 * time.Second
	// beatEvery is how often the broker shows that it is there; one that is silent for
	// twice that is gone.
	beatEvery = 15 * time.Second
)

// Broker is one namespace of a Pulsar.
type Broker struct {
	remote.Identity
	remote.SetUp
	trust *tls.Config
	o     Options
	log   *slog.Logger
	names scope.Pulsar
	token string

	client    pulsar.Client
	largest   int // message that the broker takes, in bytes
	admin     *admin
	watch     watch
	writers   writers
	sessions  remote.Sessions[*session]
	waiting   waiting
	making    remote.Turns // to make a topic and its subscription
	made      sync.Map     // topics that were there
	shelves   remote.Turns // to look at dead letters: what one has taken another would miss
	receiving remote.Turns // to consume what a queue receives of a topic

	epoch      atomic.Uint64 // counts disconnected producers; deleting a topic disconnects its producer
	thrownAway atomic.Int64  // by the client
	replicated atomic.Bool   // the namespace's ack quorum is above 1

	ctx     context.Context //nolint:containedctx // the broker's life
	cancel  context.CancelFunc
	running sync.WaitGroup
}

var (
	_ broker.Warning    = (*Broker)(nil)
	_ broker.Remote     = (*Broker)(nil)
	_ broker.Defaulting = (*Broker)(nil)
	_ broker.Sharing    = (*Broker)(nil)
)

// New checks the options; nothing is connected before Open.
func New(o Options) (broker.Remote, error) {
	o = o.withDefaults()
	at, err := url.Parse(o.URL)
	if err != nil || at.Hostname() == "" || at.Scheme != "pulsar" && at.Scheme != "pulsar+ssl" {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "url is no address of Pulsar, such as %s", DefaultURL)
	}
	over, err := url.Parse(o.AdminURL)
	if err != nil || over.Hostname() == "" || over.Scheme != "http" && over.Scheme != "https" {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "admin_url is no address of Pulsar's admin interface, such as %s", DefaultAdminURL)
	}
	trust, err := remote.Trust(o.CAFile)
	if err != nil {
		return nil, err
	}
	names, err := scope.NewPulsar(o.Tenant, o.Namespace)
	if err != nil {
		return nil, err
	}
	b := &Broker{o: o, trust: trust, log: o.Logger.With("broker", o.Shown), names: names, Identity: remote.Identity{ID: o.Name, Shown: o.Shown, At: at.Scheme + "://" + at.Host}}
	b.token, _ = at.User.Password()
	b.admin = &admin{
		base: over.Scheme + "://" + over.Host + "/admin/v2/", token: b.token, space: o.Tenant + "/" + o.Namespace,
		client: http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 8, TLSClientConfig: trust.Clone(), TLSHandshakeTimeout: dialTimeout, IdleConnTimeout: time.Minute}, Timeout: callTimeout},
	}
	b.watch.err = errors.New("not connected yet")
	b.ctx, b.cancel = context.WithCancel(context.Background())
	return b, nil
}

// Durability returns replicated if several bookies acknowledge each write, and interval
// otherwise. Pulsar does not report whether its bookies sync their journals.
func (b *Broker) Durability(string) string {
	if b.replicated.Load() {
		return protocol.DurabilityReplicated
	}
	return protocol.DurabilityInterval
}

// Capabilities of Pulsar.
func (b *Broker) Capabilities() broker.Capabilities {
	if b.o.MeshDelay {
		return Capabilities.WithMeshDelay()
	}
	return Capabilities
}

// Defaults hold for subscribers that say nothing.
func (b *Broker) Defaults() broker.Defaults {
	return broker.Defaults{MaxRetries: protocol.DefaultMaxRetries, Concurrency: protocol.DefaultConcurrency, RetryDelay: b.o.RetryDelay}
}

// Open connects, finds out whether the namespace is there, and follows from then
// on whether the broker is.
func (b *Broker) Open(ctx context.Context) error {
	if err := b.dial(ctx); err != nil {
		return b.Faultf(protocol.CodeUnavailable, "cannot be reached: %s; start it, or correct url", remote.Trouble(err))
	}
	if err := b.examine(ctx); err != nil {
		return err
	}
	o := pulsar.ClientOptions{
		URL: b.At, ConnectionTimeout: dialTimeout, OperationTimeout: callTimeout, KeepAliveInterval: beatEvery,
		MemoryLimitBytes: -1, // the stores bound it
		Logger:           clientLog{log: b.log, hear: b.discarded}, MetricsRegisterer: prometheus.NewRegistry(),
	}
	if b.isSecure() {
		o.TLSConfig = b.trust
	}
	if b.token != "" {
		o.Authentication = pulsar.NewAuthenticationToken(b.token)
	}
	if err := b.greet(o); err != nil {
		return err
	}
	client, err := pulsar.NewClient(o)
	if err != nil {
		return b.Unreachable(err)
	}
	b.client = client
	b.largest = b.admin.largest(ctx)
	b.watch.say(nil)
	b.running.Go(func() { b.keepWatch(b.ctx) })
	return nil
}

func (b *Broker) isSecure() bool { return strings.HasPrefix(b.At, "pulsar+ssl:") }

// dial finds out why the broker cannot be reached, if it cannot: its client does not
// say that.
func (b *Broker) dial(ctx context.Context) error {
	at, err := url.Parse(b.At)
	if err != nil {
		return err
	}
	port := cmp.Or(at.Port(), "6650")
	var d interface {
		DialContext(ctx context.Context, network, address string) (net.Conn, error)
	} = &net.Dialer{}
	if b.isSecure() {
		port, d = cmp.Or(at.Port(), "6651"), &tls.Dialer{Config: b.trust}
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	c, err := d.DialContext(ctx, "tcp", net.JoinHostPort(at.Hostname(), port))
	if err != nil {
		return err
	}
	return c.Close()
}

// refuses is why it could not be opened though it is there.
func (b *Broker) refuses(why string) error {
	return b.Faultf(protocol.CodeForbidden, "does not let the mesh in (%s): give url a token that it knows, that has not expired, and that may do what the guide says (pulsar://token:TOKEN@…)", why)
}

// greet finds out whether what takes connections answers as a Pulsar does, in less time
// than whoever waits for Open has.
func (b *Broker) greet(o pulsar.ClientOptions) error {
	o.ConnectionTimeout, o.OperationTimeout = greetTime, greetTime
	heard := &greeting{}
	o.Logger = clientLog{log: b.log, hear: heard.hear}
	client, err := pulsar.NewClient(o)
	if err != nil {
		return b.Unreachable(err)
	}
	defer client.Close()
	if _, err := client.TopicPartitions("persistent://" + b.admin.space + "/waybill"); err != nil {
		if said := cmp.Or(heard.refusal(), refusalIn(err)); said != "" {
			return b.refuses(said)
		}
		return b.Faultf(protocol.CodeUnavailable, "takes connections and does not answer as Pulsar does: %s; url is the address of its binary protocol (6650, or 6651 with TLS), and has the token if it asks for one",
			strings.ReplaceAll(err.Error(), "\n", ": "))
	}
	return nil
}

// Close ends all connections. What was not settled goes back to its queue.
func (b *Broker) Close(ctx context.Context) error {
	b.cancel()
	return remote.Within(ctx, func() {
		b.running.Wait()
		if b.client != nil {
			b.client.Close()
		}
		b.admin.client.CloseIdleConnections()
	})
}

// Attach makes the store of a lane.
func (b *Broker) Attach(l *ledger.Ledger, shard broker.Shard) broker.Store {
	host := remote.Host{Identity: b.Identity, Log: b.log, Context: b.ctx, Running: &b.running, Warnings: &b.SetUp, Setups: 4}
	return remote.NewStore(host, l, shard, func(ctx context.Context) remote.Side { return &side{b: b, ctx: ctx} })
}
