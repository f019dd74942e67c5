//go:build integration

package pulsar_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	adapter "github.com/waybill-mq/waybill/services/router/broker/pulsar"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// The broker has TLS and topic policies, and creates nothing automatically. The mesh's role administers one tenant. The
// test's own requests are anonymous, which makes them those of a superuser.
func TestHardened(t *testing.T) { //nolint:tparallel // the subtests share one broker
	t.Parallel()
	cert, port, adminPort, until := harness.NewCertificate(t), porttest.Port(t), porttest.Port(t), time.Now().Add(time.Hour)
	server := live.StartPulsar(t,
		fmt.Sprintf("brokerServicePortTls=%d", port), fmt.Sprintf("webServicePortTls=%d", adminPort),
		"tlsCertificateFilePath="+cert.Cert, "tlsKeyFilePath="+cert.Key, "tlsTrustCertsFilePath="+cert.CA,
		"authenticationEnabled=true", "authorizationEnabled=true", "superUserRoles=admin", "anonymousUserRole=admin",
		"authenticationProviders=org.apache.pulsar.broker.authentication.AuthenticationProviderToken",
		"tokenSecretKey=data:;base64,"+base64.StdEncoding.EncodeToString([]byte(secret)),
		"allowAutoTopicCreation=false", "allowAutoSubscriptionCreation=false", "systemTopicEnabled=true", "topicLevelPoliciesEnabled=true",
	)
	server.Admin(t, http.MethodPost, "tenants/"+live.Tenant, map[string]any{"adminRoles": []string{"waybill"}, "allowedClusters": []string{"standalone"}}, nil)
	login := func(role string) map[string]any {
		return map[string]any{
			"url":       fmt.Sprintf("pulsar+ssl://token:%s@127.0.0.1:%d", tokenOf(role, until), port),
			"admin_url": fmt.Sprintf("https://127.0.0.1:%d", adminPort), "ca_file": cert.CA,
		}
	}
	config := func(role, namespace string) string {
		o := login(role)
		return fmt.Sprintf("brokers: {far: {name: pulsar, config: {url: %q, admin_url: %q, ca_file: %s, namespace: %s}}}\nroutes: [{pattern: /queue/far/**, broker: far}]\n",
			o["url"], o["admin_url"], cert.CA, namespace)
	}

	t.Run("MissingPermission", func(t *testing.T) {
		namespace := server.Namespace(t)
		server.Admin(t, http.MethodPost, "namespaces/"+live.Tenant+"/"+namespace+"/permissions/client", []string{"produce", "consume"}, nil)
		harness.Start(t).CheckConfigRejected("no tenant admin", config("client", namespace), protocol.CodeForbidden, "admin role of the tenant")
	})
	t.Run("TopicPolicy", func(t *testing.T) {
		namespace, m := server.Namespace(t), harness.Start(t)
		m.Apply(config("waybill", namespace))
		harness.Publish(t, m.Connect(), client.Queue("far", "tasks"), "x")
		ttl := "persistent/" + live.Tenant + "/" + namespace + "/queue:far:tasks/messageTTL"
		server.Admin(t, http.MethodPost, ttl+"?messageTTL=3600", nil, nil)
		awaitWarning(t, m, "far", "queue:far:tasks has a message TTL", true)
		server.Admin(t, http.MethodDelete, ttl, nil, nil)
		awaitWarning(t, m, "far", "a message TTL", false)
	})
	t.Run("DeletedTopic", func(t *testing.T) {
		namespace, m := server.Namespace(t), harness.Start(t)
		m.Apply(config("waybill", namespace))
		c, tasks := m.Connect(), client.Queue("far", "tasks")
		harness.Publish(t, c, tasks, "deleted")
		server.Admin(t, http.MethodDelete, "persistent/"+live.Tenant+"/"+namespace+"/queue:far:tasks?force=true", nil, nil)
		deliveries, _ := harness.WorkManually(t, c, "far", "tasks")
		harness.Await(t, "the topic to be created again", func() bool {
			_, err := c.Publish(t.Context(), tasks, nil, client.DedupID("new"))
			return err == nil
		})
		harness.Receive(t, "the new message", deliveries).End <- nil
	})
	t.Run("Conformance", func(t *testing.T) {
		run := brokertest.RunCore // a second full run would exceed the time limit of make test-pulsar
		if harness.Soak(t) > 0 {
			run = brokertest.Run
		}
		run(t, conformanceTargetOn(t, server, login("waybill"), adapter.Capabilities))
	})
}
