//go:build integration

package artemis_test

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/artemis"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// permission is a permission type on the addresses that match a pattern.
type permission struct{ kind, match string }

// documentedPermissions returns the permissions in the table of the Artemis guide.
func documentedPermissions(t *testing.T) (all []permission) {
	t.Helper()
	guide, err := os.ReadFile(repo.Path("docs/how-to/brokers/artemis.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range regexp.MustCompile("(?m)^\\| `(manage|send|consume|view|edit)` \\|(.*)").FindAllStringSubmatch(string(guide), -1) {
		for _, match := range regexp.MustCompile("`(.+?)`").FindAllStringSubmatch(row[2], -1) {
			all = append(all, permission{row[1], match[1]})
		}
	}
	if len(all) == 0 {
		t.Fatal("the guide lists no permissions")
	}
	return all
}

// startHardened starts a broker that has TLS, checks each management request and creates nothing automatically. The user
// "least" has exactly the given permissions, and the user "withoutN" lacks the one with index N. Neither may consume far/denied.
func startHardened(t *testing.T, permissions []permission) (server *live.Artemis, login func(user string) map[string]any) {
	t.Helper()
	cert, port := harness.NewCertificate(t), porttest.Port(t)
	config := append(acceptor("tls", port, "protocols=STOMP", "anycastPrefix=/queue/", "multicastPrefix=/topic/", "stompMaxFrameSize=16777216",
		"sslEnabled=true", "keyStoreType=PEM", "keyStorePath="+cert.Both),
		"managementMessageRbac=true", `addressSettings."#".autoCreateQueues=false`, `addressSettings."#".autoCreateAddresses=false`, `securityRoles."far/denied".sender.send=true`)
	roles := make([]string, len(permissions))
	for i, p := range permissions {
		roles[i] = fmt.Sprint("role", i)
		config = append(config, fmt.Sprintf("securityRoles.%q.%s.%s=true", p.match, roles[i], p.kind))
	}
	server = live.StartArtemis(t, config...)
	add := func(user string, roles ...string) {
		server.Manage(t, nil, "", "addUser(java.lang.String,java.lang.String,java.lang.String,boolean)", user, "secret", strings.Join(roles, ",")+",sender", true)
	}
	add("least", roles...)
	for i := range roles {
		add(fmt.Sprint("without", i), slices.Concat(roles[:i], roles[i+1:])...)
	}
	return server, func(user string) map[string]any {
		return map[string]any{"url": fmt.Sprintf("stomps://%s:secret@127.0.0.1:%d", user, port), "ca_file": cert.CA}
	}
}

func TestHardened(t *testing.T) { //nolint:tparallel // the subtests share one broker
	t.Parallel()
	permissions := documentedPermissions(t)
	server, login := startHardened(t, permissions)
	config := func(user string) string {
		o := login(user)
		return fmt.Sprintf("brokers: {far: {name: artemis, config: {url: %q, ca_file: %s}}}\nroutes: [{pattern: /queue/far/**, broker: far}]\n", o["url"], o["ca_file"])
	}

	t.Run("MissingPermission", func(t *testing.T) {
		m := harness.Start(t)
		for i, p := range permissions {
			want := "grant " + p.kind + " on " + p.match
			if p.match == "#" {
				want = "grant " + p.kind + " on activemq.management-waybill.#"
			}
			m.CheckConfigRejected(p.kind+" on "+p.match, config(fmt.Sprint("without", i)), protocol.CodeForbidden, want)
		}
	})
	t.Run("DeletedQueues", func(t *testing.T) {
		m := harness.Start(t)
		m.Apply(config("least"))
		c := m.Connect()
		destroy := func(queue string) {
			server.Manage(t, nil, "", "destroyQueue(java.lang.String,boolean,boolean)", queue, true, false) // the address remains
		}
		harness.Publish(t, c, client.Queue("far", "deleted"), "deleted with its queue")
		destroy("far/deleted")
		harness.Publish(t, c, client.Queue("far", "deleted"), "first")
		harness.Publish(t, c, client.Queue("far", "deleted"), "second")
		deliveries, _ := harness.WorkManually(t, c, "far", "deleted", client.Concurrency(1))
		for _, want := range []string{"first", "second"} {
			d := harness.Receive(t, "a message published after the deletion", deliveries)
			if string(d.Data) != want {
				t.Fatalf("got %q, want %q", d.Data, want)
			}
			if want == "second" {
				destroy("far/deleted.dlq")
			}
			d.End <- client.Reject(errFails)
			harness.Await(t, "the dead letter of "+want, func() bool { return server.Depth(t, "far/deleted.dlq") == 1 })
		}
	})
	t.Run("DeniedQueue", func(t *testing.T) {
		m := harness.Start(t)
		m.Apply(config("least"))
		c := m.Connect()
		harness.WorkManually(t, c, "far", "denied")
		m.AwaitBrokerWarning("far", "grant consume on far/denied")
		deliveries, _ := harness.WorkManually(t, c, "far", "allowed")
		harness.Publish(t, c, client.Queue("far", "allowed"), "x")
		d := harness.Receive(t, "a message of another queue", deliveries)
		refusals := func() int { return strings.Count(server.Log(t), "AMQ339016") }
		before := refusals()
		harness.Await(t, "two more refused subscriptions", func() bool { return refusals() > before+1 })
		d.End <- nil
		harness.Await(t, "the message to be acknowledged", func() bool { return server.Depth(t, "far/allowed") == 0 })
		if n := m.Queue("far", "allowed").Counters[wire.CountDelivered]; n != 1 {
			t.Errorf("got %d deliveries in the other queue, want 1", n)
		}
	})
	t.Run("Conformance", func(t *testing.T) {
		run := brokertest.RunCore // a second full run would exceed the time limit of make test-artemis
		if harness.Soak(t) > 0 {
			run = brokertest.Run
		}
		options := login("least")
		address, _ := options["url"].(string)
		_, host, _ := strings.Cut(address, "@")
		proxy := harness.NewProxy(t, host)
		options["url"] = strings.Replace(address, host, proxy.Address(), 1)
		target := conformance.Start(t, conformance.Options{Config: conformance.Adapter(artemis.Name, options)}).Target(artemis.Name, artemis.Capabilities)
		target.Disconnect = func(*testing.T) { proxy.Cut() }
		target.Put = func(t *testing.T, queue string, headers map[string]any, body []byte) {
			destination := destinationOf(t, queue)
			create := fmt.Sprintf(`{"name":%q,"routing-type":"ANYCAST","auto-create-address":true}`, strings.TrimPrefix(destination, "/queue/"))
			server.Manage(t, nil, "", "createQueue(java.lang.String,boolean)", create, true)
			putSTOMP(t, server.URL(), destination, headers, body)
		}
		run(t, target)
	})
}
