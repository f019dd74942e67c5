//go:build integration

package pulsar_test

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
	adapter "github.com/waybill-mq/waybill/services/router/broker/pulsar"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestVersion_IsListed(t *testing.T) {
	t.Parallel()
	newFixture(t, live.SharedPulsar(t), 100).mesh.CheckVersion("pulsar", live.PulsarMajor()+".")
}

// Pulsar refuses a retry that exceeds the maximum delay, so the mesh must hold it.
func TestDelayLimit_MovesRetryToMesh(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	namespace := server.Namespace(t)
	server.Admin(t, http.MethodPost, "namespaces/"+live.Tenant+"/"+namespace+"/delayedDelivery",
		map[string]any{"active": true, "tickTime": 100, "maxDeliveryDelayInMillis": 200}, nil)
	m := harness.Start(t, harness.OnPulsar(t, server, namespace, 2000)...)
	c := m.Connect()
	taken, _ := harness.WorkManually(t, c, "delay", "tasks")
	harness.Publish(t, c, client.Queue("delay", "tasks"), "x")
	harness.Receive(t, "the first attempt", taken).End <- errFails
	harness.Receive(t, "the second attempt", taken).End <- nil
	m.AwaitDead("delay", "tasks", 0)
}

// The mesh's role administers one tenant, so it cannot read the broker's configuration.
func TestSizeLimit_RefusesOnlyLargeMessages(t *testing.T) { //nolint:tparallel // the subtests share one mesh
	t.Parallel()
	const limit = 256 << 10
	server := live.StartPulsar(t, fmt.Sprint("maxMessageSize=", limit), "systemTopicEnabled=true", "topicLevelPoliciesEnabled=true",
		"authenticationEnabled=true", "authorizationEnabled=true", "superUserRoles=admin", "anonymousUserRole=admin",
		"authenticationProviders=org.apache.pulsar.broker.authentication.AuthenticationProviderToken",
		"tokenSecretKey=data:;base64,"+base64.StdEncoding.EncodeToString([]byte(secret)))
	server.Admin(t, http.MethodPost, "tenants/"+live.Tenant, map[string]any{"adminRoles": []string{"waybill"}, "allowedClusters": []string{"standalone"}}, nil)
	p := newFixtureVia(t, strings.Replace(server.URL(), "://", "://token:"+tokenOf("waybill", time.Now().Add(time.Hour))+"@", 1), server, 100)
	p.mesh.CheckVersion("pulsar", live.PulsarMajor()+".")
	for _, topic := range []string{"general", "own"} {
		if _, err := p.client.Observe(t.Context(), topic, func(context.Context, *client.Delivery) error { return nil }, client.ObserverID("a")); err != nil {
			t.Fatal(err)
		}
		p.publish(client.Topic(topic), "creates the topic")
	}
	t.Run("Payload", func(t *testing.T) {
		p.mesh.For(t).CheckSizeLimit(client.Topic("general"), make([]byte, limit+1), "maxMessageSize")
	})
	t.Run("Properties", func(t *testing.T) {
		p.mesh.For(t).CheckSizeLimit(client.Topic("general"), make([]byte, limit-10), "maxMessageSize")
	})
	t.Run("TopicPolicy", func(t *testing.T) {
		server.Admin(t, http.MethodPost, "persistent/"+live.Tenant+"/"+p.namespace+"/topic:own/maxMessageSize", limit/4, nil)
		// The client library refuses this payload without sending it, until the driver has read the policy.
		harness.Await(t, "the driver to read the policy", func() bool {
			_, err := p.client.Publish(t.Context(), client.Topic("own"), make([]byte, limit+1))
			return protocol.CodeOf(err) == protocol.CodePayloadTooLarge && strings.Contains(err.Error(), "topic:own")
		})
		p.mesh.For(t).CheckSizeLimit(client.Topic("own"), make([]byte, limit/2), "topic:own")
	})
}

// The mesh writes a lost message again under the same ID. Pulsar's deduplication must not drop it.
func TestDeduplication_KeepsRepeatedID(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	namespace := server.Namespace(t)
	server.Admin(t, http.MethodPost, "namespaces/"+live.Tenant+"/"+namespace+"/deduplication", true, nil)
	d, err := adapter.New(driver.Config{ID: "pulsar", Options: fmt.Appendf(nil, `{"url":%q,"admin_url":%q,"namespace":%q}`, server.URL(), server.AdminURL(), namespace)})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(err)
	t.Cleanup(func() { must(d.Close(context.Background())) })
	must(d.Open(t.Context()))
	conn, w, results := d.Connect(t.Context()), drivertest.Sample(), make(chan error, 1)
	w.Kind, w.IsKept, w.Done = driver.KindPublish, true, func(err error) { results <- err }
	w.Target, err = conn.Queue("/queue/kept/tasks")
	must(err)
	must(w.Target.Declare(t.Context(), driver.QueueSpec{}, ""))
	must(conn.Encode(w))
	for range 2 {
		conn.Write(w)
		must(harness.Receive(t, "the confirmation", results))
	}
	if got := server.Subscriptions(t, namespace, "queue:kept:tasks")["waybill"].Backlog; got != 2 {
		t.Errorf("got %d messages, want 2", got)
	}
}
