//go:build integration

package redis_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/redis"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/brokers/conformance"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// leastPrivilege holds the ACL rules that the Redis guide lists.
const leastPrivilege = "on >secret resetchannels &topic:* -@all +ping +publish +subscribe +unsubscribe"

func loginURL(server *live.Redis) string {
	return strings.Replace(server.URL(), "//", "//waybill:secret@", 1)
}

// observe returns the payloads that a new observer of the topic receives.
func observe(t *testing.T, c *client.Client, topic string) <-chan string {
	t.Helper()
	got := make(chan string, 64)
	if _, err := c.Observe(t.Context(), topic, func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return got
}

func TestHardened_PassesConformance(t *testing.T) {
	cert, port := harness.NewCertificate(t), porttest.Port(t)
	server := live.StartRedis(t, fmt.Sprintf("tls-port %d", port), "tls-cert-file "+cert.Cert, "tls-key-file "+cert.Key,
		"tls-auth-clients no", "user waybill "+leastPrivilege)
	m := conformance.Start(t, conformance.Options{Config: conformance.Adapter(redis.Name, map[string]any{
		"redis_url": fmt.Sprintf("rediss://waybill:secret@127.0.0.1:%d", port), "ca_file": cert.CA,
	})})
	target := m.Target(redis.Name, redis.Capabilities)
	target.Disconnect = func(t *testing.T) { server.CloseConnections(t) }
	brokertest.RunPubSub(t, target)
}

func TestHardened_MissingCommandIsNamed(t *testing.T) {
	t.Parallel()
	server, m := live.StartRedis(t), harness.Start(t)
	for _, command := range []string{"ping", "publish", "subscribe", "unsubscribe"} {
		server.Command(t, append([]string{"ACL", "SETUSER", "waybill"}, strings.Fields(leastPrivilege+" -"+command)...)...)
		config := fmt.Sprintf("brokers: {far: {name: redis, config: {redis_url: %q}}}\nroutes: [{pattern: /topic/far, broker: far}]\n", loginURL(server))
		m.CheckConfigRejected(command, config, protocol.CodeForbidden, "'"+command+"'")
	}
}

func TestHardened_DeniedChannelStopsOnlyItsTopic(t *testing.T) {
	t.Parallel()
	server := live.StartRedis(t, "user waybill "+leastPrivilege)
	m := harness.Start(t, harness.OnRedis(t, loginURL(server), "")...)
	c := m.Connect()
	allowed, revoked := observe(t, c, "allowed"), observe(t, c, "revoked")
	isNamed := func() bool { return strings.Contains(m.Run("broker", "ls").Stdout, "channel topic:revoked") }

	server.Command(t, "ACL", "SETUSER", "waybill", "resetchannels", "&topic:allowed")
	harness.Await(t, "broker ls to name the channel", isNamed)
	harness.Await(t, "the other subscription", func() bool {
		return strings.HasSuffix(strings.TrimSpace(server.Command(t, "PUBSUB", "NUMSUB", "topic:allowed")), "1")
	})
	for i := range 20 {
		harness.Publish(t, c, client.Topic("allowed"), strconv.Itoa(i))
		harness.Receive(t, "a message of the allowed topic", allowed)
	}
	if _, err := c.Publish(t.Context(), client.Topic("revoked"), nil); protocol.CodeOf(err) != protocol.CodeForbidden {
		t.Errorf("Publish: got %v, want FORBIDDEN", err)
	}
	_, err := c.Observe(t.Context(), "other", func(context.Context, *client.Delivery) error { return nil })
	if protocol.CodeOf(err) != protocol.CodeForbidden || !strings.Contains(err.Error(), "topic:other") {
		t.Errorf("Observe: got %v, want FORBIDDEN with the channel", err)
	}

	server.Command(t, "ACL", "SETUSER", "waybill", "&topic:revoked")
	harness.Await(t, "the warning to end", func() bool { return !isNamed() })
	harness.Publish(t, c, client.Topic("revoked"), "again")
	harness.Receive(t, "a message of the granted topic", revoked)
}

func TestChannelPrefix_SeparatesMeshes(t *testing.T) {
	t.Parallel()
	server := live.SharedRedis(t)
	plain := harness.Start(t, harness.OnRedis(t, server.URL()+"/1", "")...)
	prefixed := harness.Start(t, harness.OnRedis(t, server.URL()+"/2", "    channel_prefix: 'two:'\n")...)
	for m, want := range map[*harness.Mesh]bool{plain: true, prefixed: false} {
		if out := m.Run("broker", "ls").Stdout; strings.Contains(out, "set channel_prefix") != want {
			t.Errorf("got %q, want a warning: %t", out, want)
		}
	}
	first, second := plain.Connect(), prefixed.Connect()
	got := observe(t, second, "separate")
	harness.Publish(t, first, client.Topic("separate"), "foreign")
	harness.Publish(t, second, client.Topic("separate"), "own")
	if data := harness.Receive(t, "a message", got); data != "own" {
		t.Errorf("got the message %q, want only the mesh's own", data)
	}
}
