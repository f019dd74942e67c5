package harness

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// ProxiedBroker is a broker that a mesh reaches through proxies.
type ProxiedBroker struct {
	// Kind is the adapter's name.
	Kind string
	// URLs holds the broker's URLs by configuration key. Each has a single address.
	URLs map[string]string
	// Options holds further keys in YAML flow syntax.
	Options string
	// TopicsOnly is set if the broker has no queues.
	TopicsOnly bool
}

// brokerAddress is one address of a ProxiedBroker. It has a proxy for each of the broker's URLs.
type brokerAddress map[string]*Proxy

func (b ProxiedBroker) newAddress(t testing.TB) brokerAddress {
	t.Helper()
	address := brokerAddress{}
	for key, text := range b.URLs {
		address[key] = NewProxy(t, hostOf(t, text))
	}
	return address
}

func (a brokerAddress) each(f func(*Proxy)) {
	for _, p := range a {
		f(p)
	}
}

// hostOf returns the host and port of a URL, whose password may be a secret reference.
func hostOf(t testing.TB, text string) string {
	t.Helper()
	at, err := url.Parse(strings.NewReplacer("{", "", "}", "").Replace(text))
	if err != nil {
		t.Fatal(err)
	}
	return at.Host
}

// config returns a configuration whose adapter lists the given addresses.
func (b ProxiedBroker) config(t testing.TB, addresses ...brokerAddress) string {
	t.Helper()
	var keys strings.Builder
	for key, text := range b.URLs {
		var hosts []string
		for _, a := range addresses {
			hosts = append(hosts, a[key].Address())
		}
		fmt.Fprintf(&keys, "%s: %q, ", key, strings.Replace(text, hostOf(t, text), strings.Join(hosts, ","), 1))
	}
	return fmt.Sprintf("adapter: {name: %s, config: {%s%s}}\n", b.Kind, keys.String(), b.Options)
}

// CheckFailover verifies that delivery, counts and dead-letter listings continue when the address
// in use fails, and that the broker keeps its identity when its list of addresses changes.
func (b ProxiedBroker) CheckFailover(t *testing.T) {
	t.Helper()
	first, second, third := b.newAddress(t), b.newAddress(t), b.newAddress(t)
	m, execution := Start(t), "failover-"+strings.ToLower(rand.Text()[:8])
	m.Apply(b.config(t, first, second))
	id, c, checkDelivery := m.Brokers()[b.Kind].ID, m.Connect(), m.newTopicCheck(b.Kind)
	checkDelivery()
	if !b.TopicsOnly {
		Work(t, c, execution, "rejected", func(context.Context, *client.Delivery) error { return client.Reject(errors.New("no")) })
		Publish(t, c, client.Queue(execution, "rejected"), "dead")
		Publish(t, c, client.Queue(execution, "kept"), "ready")
		m.AwaitDead(execution, "rejected", 1)
	}
	check := func(when string) {
		t.Helper()
		checkDelivery()
		if all := m.Brokers(); len(all) != 2 || all[b.Kind].ID != id {
			t.Fatalf("%s: got the brokers %+v, want builtin and %s", when, all, id)
		}
		if !b.TopicsOnly {
			Await(t, "the counts "+when, func() bool { info := m.Brokers()[b.Kind]; return info.Ready == 1 && info.Dead == 1 })
			Await(t, "the dead letter "+when, func() bool { all, err := m.OldestDeadLetters("", 2); return err == nil && len(all) == 1 })
		}
	}
	first.each((*Proxy).Partition)
	check("after the failover")
	second.each((*Proxy).Partition) // the driver for the old list can no longer confirm the identity
	m.Apply(b.config(t, second, third, first))
	check("with a reordered and extended list")
}

// refusedLogin matches each broker's refusal of a login, but not a lost connection.
var refusedLogin = regexp.MustCompile(`remote error: tls|password|no longer grants access`)

// CheckRotation verifies that a running mesh logs in with the current contents of a file. The
// broker's URLs refer to it as {file:login}, and its Options as FILE. The broker must accept valid
// and refuse invalid.
func (b ProxiedBroker) CheckRotation(t *testing.T, valid, invalid string) {
	t.Helper()
	dir, address := t.TempDir(), b.newAddress(t)
	file := filepath.Join(dir, "login")
	rotate := func(contents string) {
		t.Helper()
		if err := errors.Join(os.WriteFile(file+".new", []byte(contents), 0o600), os.Rename(file+".new", file)); err != nil {
			t.Fatal(err)
		}
		address.each((*Proxy).Cut)
	}
	rotate(valid)
	b.Options = strings.ReplaceAll(b.Options, "FILE", file)
	m := Start(t, "--broker-secrets", dir, "--log-level", "debug")
	m.Apply(b.config(t, address))
	checkDelivery := m.newTopicCheck(b.Kind)
	checkDelivery()

	rotate(invalid)
	reason := ""
	Await(t, "the broker to refuse the new login", func() bool {
		reason = m.Brokers()[b.Kind].UnavailableReason
		return refusedLogin.MatchString(reason)
	})
	t.Log(reason)
	rotate(valid)
	checkDelivery()
	if output := reason + m.Process().Output(); strings.Contains(output, invalid) {
		t.Errorf("got a secret in the output:\n%s", output)
	}
}

// newTopicCheck observes a new topic. The returned function publishes to it until the given broker
// delivers one of those messages.
func (m *Mesh) newTopicCheck(broker string) func() {
	m.t.Helper()
	c, topic, got := m.Connect(), "check-"+strings.ToLower(rand.Text()[:8]), make(chan string, 1024)
	if _, err := c.Observe(m.t.Context(), topic, func(_ context.Context, d *client.Delivery) error {
		select {
		case got <- string(d.Data):
		default:
		}
		return nil
	}); err != nil {
		m.t.Fatal(err)
	}
	return func() {
		m.t.Helper()
		data, published := rand.Text(), false
		Await(m.t, "a message through "+broker, func() bool {
			for len(got) > 0 {
				if <-got == data {
					return true
				}
			}
			if published && broker != "redis" { // only Redis may drop a confirmed message
				return false
			}
			r, err := c.Publish(m.t.Context(), client.Topic(topic), []byte(data))
			if published = err == nil; published && r.Broker != broker {
				m.t.Fatalf("published to broker %s, want %s", r.Broker, broker)
			}
			return false
		})
	}
}

// AwaitConflict waits until a driver with the given JSON options fails to open with CONFLICT and an
// error that contains wantText. It opens the driver repeatedly, because Open skips the check of an
// address that responds slowly.
func AwaitConflict(t testing.TB, adapter driver.Adapter, options, wantText string) {
	t.Helper()
	Await(t, "the driver to refuse its addresses", func() bool {
		d, err := adapter.New(driver.Config{ID: adapter.Name, Options: []byte(options)})
		if err != nil {
			t.Fatal(err)
		}
		defer d.Close(t.Context())
		err = d.Open(t.Context())
		return protocol.CodeOf(err) == protocol.CodeConflict && strings.Contains(err.Error(), wantText)
	})
}
