package live

import (
	"cmp"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/nats-io/nuid"
)

// Pulsar is a running Apache Pulsar.
type Pulsar struct{ *server }

var pulsar = kind{name: "Pulsar", script: "pulsar.sh", ports: []string{"PULSAR_PORT", "HTTP_PORT", "BOOKIE_PORT"}, addresses: 2}

// PulsarMajor returns the major version of Pulsar that WAYBILL_PULSAR selects. The default is "5".
func PulsarMajor() string { return cmp.Or(os.Getenv("WAYBILL_PULSAR"), "5") }

// SharedPulsar returns the broker shared by all tests in this process. Tests must use their own
// namespaces and must not stop it.
func SharedPulsar(t testing.TB) *Pulsar {
	t.Helper()
	return &Pulsar{pulsar.shared(t)}
}

// RunPulsar starts a broker that stops, and removes its data, when this process exits. The data is
// stored under parentDir, or the system's temporary directory if that is empty. The environment
// entries, such as HEAP=1g, are passed to the script.
func RunPulsar(parentDir string, environment ...string) (*Pulsar, error) {
	s, err := pulsar.run(parentDir, environment...)
	return &Pulsar{s}, err
}

// StartPulsar starts a private broker that the test may kill and restart. The config lines are
// added to its standalone.conf.
func StartPulsar(t testing.TB, config ...string) *Pulsar {
	t.Helper()
	return &Pulsar{pulsar.start(t, config...)}
}

// URL returns the broker's service URL.
func (p *Pulsar) URL() string { return p.addresses[0] }

// AdminURL returns the URL of the admin API.
func (p *Pulsar) AdminURL() string { return p.addresses[1] }

// Tenant is the tenant of all test namespaces.
const Tenant = "public"

// Namespace creates an empty namespace in Tenant and returns its name. The namespace is never
// deleted.
func (p *Pulsar) Namespace(t testing.TB) string {
	t.Helper()
	name, err := p.MakeNamespace()
	if err != nil {
		t.Fatal(err)
	}
	return name
}

// MakeNamespace is like Namespace but returns an error instead of failing a test.
func (p *Pulsar) MakeNamespace() (string, error) {
	name := "t" + nuid.Next()
	return name, p.admin(http.MethodPut, "namespaces/"+Tenant+"/"+name, struct{}{}, nil)
}

// MessageCount returns the number of unacknowledged messages in a namespace.
func (p *Pulsar) MessageCount(namespace string) (n int64, err error) {
	var all []string
	if err := p.admin(http.MethodGet, "persistent/"+Tenant+"/"+namespace, nil, &all); err != nil {
		return 0, err
	}
	for _, topic := range all {
		subscriptions, err := p.subscriptions(namespace, topic[strings.LastIndex(topic, "/")+1:])
		if err != nil {
			return 0, err
		}
		for _, s := range subscriptions {
			n += s.Backlog
		}
	}
	return n, nil
}

// Unload makes the broker close every producer and consumer of a namespace.
func (p *Pulsar) Unload(t testing.TB, namespace string) {
	t.Helper()
	p.Admin(t, http.MethodPut, "namespaces/"+Tenant+"/"+namespace+"/unload", nil, nil)
}

// PulsarSubscription is a subscription as reported by Pulsar.
//
//nolint:tagliatelle // Pulsar's own names
type PulsarSubscription struct {
	Type      string `json:"type"` // such as Shared or Key_Shared; empty if no consumer has connected
	Backlog   int64  `json:"msgBacklog"`
	Unacked   int64  `json:"unackedMessages"`
	Delayed   int64  `json:"msgDelayed"`
	Consumers []any  `json:"consumers"`
}

// Subscriptions returns a topic's subscriptions by name, or nil if the topic does not exist.
func (p *Pulsar) Subscriptions(t testing.TB, namespace, topic string) map[string]PulsarSubscription {
	t.Helper()
	all, err := p.subscriptions(namespace, topic)
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func (p *Pulsar) subscriptions(namespace, topic string) (map[string]PulsarSubscription, error) {
	var stats struct {
		Subscriptions map[string]PulsarSubscription `json:"subscriptions"`
	}
	err := p.admin(http.MethodGet, "persistent/"+Tenant+"/"+namespace+"/"+url.PathEscape(topic)+"/stats?getPreciseBacklog=true", nil, &stats)
	if err != nil && strings.HasPrefix(err.Error(), "404 ") {
		return nil, nil //nolint:nilnil // nil means that the topic does not exist
	}
	return stats.Subscriptions, err
}

// Topics returns the short names of a namespace's topics.
func (p *Pulsar) Topics(t testing.TB, namespace string) (all []string) {
	t.Helper()
	p.Admin(t, http.MethodGet, "persistent/"+Tenant+"/"+namespace, nil, &all)
	for i, topic := range all {
		all[i] = topic[strings.LastIndex(topic, "/")+1:]
	}
	return all
}

// Admin sends a request to the admin API. The path is relative to /admin/v2/. The response is
// decoded into into, unless that is nil.
func (p *Pulsar) Admin(t testing.TB, method, path string, body, into any) {
	t.Helper()
	if err := p.admin(method, path, body, into); err != nil {
		t.Fatalf("Pulsar %s %s: %v", method, path, err)
	}
}

// TryAdmin is like Admin but returns an error instead of failing a test.
func (p *Pulsar) TryAdmin(method, path string, body, into any) error {
	return p.admin(method, path, body, into)
}

func (p *Pulsar) admin(method, path string, body, into any) error {
	return doJSON(method, p.addresses[1]+"/admin/v2/"+path, body, into)
}
