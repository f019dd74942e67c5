//go:build integration

package rabbitmq_test

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/rabbitmq"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// hardenedBroker has a TLS listener, and the user waybill without tags.
type hardenedBroker struct {
	server *live.RabbitMQ
	port   int
	ca     string
	// patterns holds the permissions that the guide lists.
	patterns map[string]string
}

// The mesh connects over TLS, to its own virtual host, with the permissions in the guide. The test's own requests are
// those of an administrator.
func TestHardened(t *testing.T) { //nolint:tparallel // the subtests share one broker
	t.Parallel()
	cert, port := harness.NewCertificate(t), porttest.Port(t)
	b := hardenedBroker{port: port, ca: cert.CA, patterns: documentedPermissions(t)}
	b.server = live.StartRabbitMQ(t, fmt.Sprintf("listeners.ssl.default = 127.0.0.1:%d", port),
		"ssl_options.cacertfile = "+cert.CA, "ssl_options.certfile = "+cert.Cert, "ssl_options.keyfile = "+cert.Key)
	b.server.Admin(t, http.MethodPut, "/api/users/waybill", map[string]string{"password": "S3cret", "tags": ""}, nil)

	t.Run("MissingPermission", b.checkMissingPermissions)
	t.Run("NarrowPatterns", b.checkNarrowPatterns)
	t.Run("Conformance", func(t *testing.T) {
		run := brokertest.RunCore // a second full run would exceed the time limit of make test-rabbitmq
		if harness.Soak(t) > 0 {
			run = brokertest.Run
		}
		address := b.server.VirtualHost(t)
		options := map[string]any{"amqp_url": b.grant(t, address, b.patterns), "ca_file": b.ca}
		run(t, conformanceTargetOn(t, b.server, address, options, rabbitmq.Capabilities))
	})
}

// documentedPermissions returns the patterns of the guide's set_permissions command.
func documentedPermissions(t *testing.T) map[string]string {
	t.Helper()
	guide, err := os.ReadFile(repo.Path("docs/how-to/brokers/rabbitmq.md"))
	found := regexp.MustCompile(`(?s)set_permissions [^']*'(.*?)'[^']*'(.*?)'[^']*'(.*?)'`).FindStringSubmatch(string(guide))
	if found == nil {
		t.Fatalf("the guide has no set_permissions command (%v)", err)
	}
	return map[string]string{"configure": found[1], "write": found[2], "read": found[3]}
}

// grant sets the user's permissions on the virtual host of an AMQP URL, and returns the user's own URL.
func (b hardenedBroker) grant(t *testing.T, address string, patterns map[string]string) string {
	t.Helper()
	b.server.Admin(t, http.MethodPut, "/api/permissions/"+path.Base(address)+"/waybill", patterns, nil)
	return fmt.Sprintf("amqps://waybill:S3cret@127.0.0.1:%d/%s", b.port, path.Base(address))
}

// config returns a configuration whose default broker is a new virtual host with the given permissions.
func (b hardenedBroker) config(t *testing.T, patterns map[string]string) string {
	t.Helper()
	return fmt.Sprintf("adapter: {name: rabbitmq, config: {amqp_url: %q, ca_file: %s}}\n", b.grant(t, b.server.VirtualHost(t), patterns), b.ca)
}

// checkMissingPermissions removes each alternative of each documented pattern in turn, and then parts of the prefix.
func (b hardenedBroker) checkMissingPermissions(t *testing.T) {
	type omission struct{ permission, alternative, replacement, object string }
	omissions := []omission{
		{"configure", `iii\.`, `iii\.dlx`, "iii.reading."},
		{"read", `iii\.`, `iii\.dlx`, "iii.reading."},
	}
	for permission, pattern := range b.patterns {
		omissions = append(omissions, omission{permission, `iii\.`, `iii\.dlx|iii\.reading\.`, "iii.__fn_queue::"})
		for alternative := range strings.SplitSeq(strings.Trim(pattern, "^()"), "|") {
			omissions = append(omissions, omission{permission, alternative, "none", strings.NewReplacer(`\`, "", "$", "").Replace(alternative)})
		}
	}
	m := harness.Start(t)
	for _, o := range omissions {
		t.Run(o.permission+" "+o.object, func(t *testing.T) {
			patterns := maps.Clone(b.patterns)
			patterns[o.permission] = strings.Replace(patterns[o.permission], o.alternative, o.replacement, 1)
			config, want := b.config(t, patterns), "denies the user "+o.permission+" on "+o.object
			if !strings.HasSuffix(o.object, ":") { // every queue needs it
				m.For(t).CheckConfigRejected(want, config, protocol.CodeForbidden, want)
				return
			}
			started := harness.Start(t, "--config", harness.WriteConfig(t, config))
			started.AwaitBrokerWarning(rabbitmq.Name, want)
			started.AwaitBrokerWarning(rabbitmq.Name, "grant "+o.permission+" on "+b.patterns[o.permission])
		})
	}
	m = harness.Start(t, "--config", harness.WriteConfig(t, b.config(t, b.patterns)))
	if got := m.Brokers()[rabbitmq.Name].Warnings; len(got) > 0 {
		t.Errorf("with every permission: got the warnings %q, want none", got)
	}
}

// checkNarrowPatterns expects that a user who may use only one execution and one topic can use those.
func (b hardenedBroker) checkNarrowPatterns(t *testing.T) {
	patterns := maps.Clone(b.patterns)
	for permission, pattern := range patterns {
		patterns[permission] = strings.NewReplacer("queue:", "queue:open:", "topic:", "topic:open$").Replace(pattern)
	}
	m := harness.Start(t, "--config", harness.WriteConfig(t, b.config(t, patterns)))
	c, handle := m.Connect(), func(context.Context, *client.Delivery) error { return nil }
	for name, want := range map[string]protocol.Code{"closed": protocol.CodeForbidden, "open": ""} {
		_, errQueue := c.Work(t.Context(), name, "r", handle)
		_, errTopic := c.Observe(t.Context(), name, handle, client.ObserverID(name))
		for _, err := range []error{errQueue, errTopic} {
			if protocol.CodeOf(err) != want {
				t.Errorf("%s: got %v, want the code %q", name, err, want)
			}
		}
	}
	m.CheckRoundTrip("open", "tasks", rabbitmq.Name)
}
