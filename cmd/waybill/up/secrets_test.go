package up_test

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// planted is part of every secret in this file.
const planted = "S3cret"

// plantedBrokers has a secret in every key that can hold one. Nothing listens on port 1, and a
// draining broker is accepted although it is unreachable, so replies also contain its errors.
const plantedBrokers = `{"brokers": {
	"a": {"state": "draining", "name": "rabbitmq", "config": {"amqp_url": "amqp://u:S3cret@127.0.0.1:1/?key=S3cret"}},
	"b": {"state": "draining", "name": "artemis", "config": {"url": "stomp://u:S3cret@127.0.0.1:1"}},
	"c": {"state": "draining", "name": "pulsar", "config": {"url": "pulsar://token:S3cret@127.0.0.1:1", "admin_url": "http://u:S3cret@127.0.0.1:1"}},
	"d": {"state": "draining", "name": "redis", "config": {"redis_url": "redis://:S3cret@127.0.0.1:1"}},
	"e": {"state": "draining", "name": "custom", "config": {"driver": "x", "url": "http://S3cret@127.0.0.1:1/S3cretS3cretS3cretS3cret?key=S3cret"}},
	"f": {"state": "draining", "name": "rabbitmq", "config": {"amqp_url": "amqp://u:{file:secret}@127.0.0.2:1"}}
}}`

// secretScan fails its test if a reply contains a planted secret.
type secretScan struct {
	t    *testing.T
	user *nats.Conn // sends the subjects of an authenticated user
}

func (s secretScan) check(source, text string) string {
	s.t.Helper()
	if strings.Contains(text, planted) {
		s.t.Errorf("%s: got %s, want no secret", source, text)
	}
	return text
}

// request returns the first reply, or the error if there is none.
func (s secretScan) request(subject string, q any) string {
	s.t.Helper()
	reply, err := mesh.Request[json.RawMessage](meshtest.Context(s.t), s.user, subject, q)
	return s.check(subject, fmt.Sprint(string(reply), err))
}

func (s secretScan) expect(subject string, q any, want string) {
	s.t.Helper()
	if got := s.request(subject, q); !strings.Contains(got, want) {
		s.t.Fatalf("%s: got %s, want %q", subject, got, want)
	}
}

func (s secretScan) get(url string) string {
	s.t.Helper()
	r, err := http.NewRequestWithContext(meshtest.Context(s.t), http.MethodGet, url, http.NoBody)
	if err != nil {
		s.t.Fatal(err)
	}
	r.Close = true
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	return s.check(url, string(body))
}

func (s secretScan) plant(webhookSecret string) {
	s.t.Helper()
	s.expect(wire.OpConfigEdit.Subject, wire.ConfigEdit{Change: json.RawMessage(plantedBrokers)}, "u:xxxxx@")
	s.expect(wire.OpConfigEdit.Subject, wire.ConfigEdit{
		Change: json.RawMessage(`{"adapter": {"name": "redis", "config": {"redis_url": "redis://:{file:absent}@127.0.0.3:1"}}}`),
	}, "cannot resolve {file:absent}")
	spec := wire.WebhookSpec{URL: "http://127.0.0.1:1/S3cretS3cretS3cretS3cret?key=S3cret", Topic: "t"}
	s.expect(wire.OpWebhookSet.Subject, wire.WebhookSetRequest{Name: "w", WebhookSpec: spec, Secret: "{file:secret}"}, `"secret_ref":"{file:secret}"`)
	s.expect(wire.OpWebhookRotate.Subject, wire.WebhookRotateRequest{Name: "w", Secret: webhookSecret}, "key=xxxxx")
	s.expect(wire.OpWebhookShow.Subject, wire.WebhookRequest{Name: "w"}, "key=xxxxx")
}

// readEverything sends a request to each subject and HTTP path that returns information.
func (s secretScan) readEverything(m *up.Mesh) {
	s.t.Helper()
	for _, rule := range access.Rules() {
		if rule.Role == wire.RoleViewer || rule.Subject == wire.OpAuditLog.Subject || rule.Subject == wire.OpUsers.Subject {
			s.request(strings.ReplaceAll(rule.Subject, "*", "0"), protocol.Empty{})
		}
	}
	s.expect(wire.OpBrokers.Subject, wire.BrokersRequest{Count: true}, "127.0.0.2:1")
	s.expect(wire.OpConfigHistory.Subject, protocol.Empty{}, "token:xxxxx@")
	var api struct {
		Paths map[string]map[string]any `json:"paths"`
	}
	if err := json.Unmarshal([]byte(s.get(m.HTTP()+"/openapi.json")), &api); err != nil || len(api.Paths) == 0 {
		s.t.Fatalf("got %d HTTP paths and %v, want the OpenAPI document", len(api.Paths), err)
	}
	for path, operations := range api.Paths { // includes the statistics of all services and the diagnostics
		if operations["get"] != nil {
			s.get(m.HTTP() + "/api/v1" + strings.NewReplacer("{name}", "w", "{", "", "}", "").Replace(path))
		}
	}
	s.get(m.HTTP() + "/readyz")
	s.get(m.HTTP() + "/metrics")
}

func TestSecrets_AppearInNoReplyOrLog(t *testing.T) {
	dir, webhookSecret := t.TempDir(), "whsec_"+strings.Repeat(planted+"AA", 4)
	if err := os.WriteFile(filepath.Join(dir, "secret"), []byte(webhookSecret), 0o600); err != nil {
		t.Fatal(err)
	}
	scan := secretScan{t: t}
	logger := slog.New(slog.NewTextHandler(logScanner{scan}, &slog.HandlerOptions{Level: slog.LevelDebug}))
	m := mustStart(t, up.Options{BrokerSecrets: dir, WebhookSecrets: dir, Logger: logger})
	connect := func(opts ...nats.Option) *nats.Conn {
		nc, err := nats.Connect(m.NATS(), opts...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		return nc
	}
	scan.user = connect(nats.CustomInboxPrefix(clientwire.InboxPrefix + "alice"))
	scan.plant(webhookSecret)
	scan.readEverything(m)

	// Applying the masked configuration changes nothing, and routers still read the secrets.
	shown, err := mesh.Call(t.Context(), scan.user, wire.OpConfig, wire.ConfigRequest{})
	if err != nil {
		t.Fatal(err)
	}
	scan.expect(wire.OpConfigEdit.Subject, wire.ConfigEdit{Change: shown.Set, Replace: true}, fmt.Sprintf(`"revision":%d,`, shown.Revision))
	stored, err := mesh.Call(t.Context(), connect(), wire.OpConfig, wire.ConfigRequest{})
	if got, want := strings.Count(string(stored.Set), planted), strings.Count(plantedBrokers, planted); err != nil || got != want {
		t.Errorf("a router got %d secrets and %v, want %d", got, err, want)
	}
}

// logScanner scans the log records written to it.
type logScanner struct{ secretScan }

func (w logScanner) Write(p []byte) (int, error) { return len(w.check("log", string(p))), nil }
