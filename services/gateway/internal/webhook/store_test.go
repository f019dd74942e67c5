package webhook

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway/internal/egress"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// The example secret of the Standard Webhooks specification, and a second one.
const (
	secretA = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
	secretB = "whsec_BBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBB"
)

func openStore(t *testing.T) (*Store, *nats.Conn) {
	t.Helper()
	t.Parallel()
	nc := meshtest.Connect(t, meshtest.Server(t))
	s, err := Open(t.Context(), nc, Options{SecretsDir: t.TempDir(), Targets: newPolicy(t, egress.Options{}), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	return s, nc
}

// newPolicy returns a policy that resolves every name to a public address.
func newPolicy(t *testing.T, o egress.Options) *egress.Policy {
	t.Helper()
	o.Lookup = func(context.Context, string, string) ([]netip.Addr, error) {
		return []netip.Addr{netip.MustParseAddr("203.0.113.7")}, nil
	}
	p, err := egress.New(o)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func definition(name string) wire.WebhookSetRequest {
	return wire.WebhookSetRequest{Name: name, Secret: secretA, URL: "http://host/hook", Topic: "orders"}
}

func mustSet(t *testing.T, s *Store, q wire.WebhookSetRequest) wire.Webhook {
	t.Helper()
	w, err := s.Set(t.Context(), q)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func wantCode(t *testing.T, what string, err error, want protocol.Code) {
	t.Helper()
	if (err == nil) != (want == "") || protocol.CodeOf(err) != want {
		t.Errorf("%s: got %v, want code %q", what, err, want)
	}
}

func TestStore_MasksPathAndKeepsItInReplace(t *testing.T) {
	s, _ := openStore(t)
	const target = "http://host/in/k3y"
	q := definition("w")
	q.URL = target
	shown := mustSet(t, s, q).URL
	if shown != "http://host/xxxxx" {
		t.Errorf("got the URL %s, want a masked path", shown)
	}
	q.Secret, q.Replace, q.URL = "", true, shown
	mustSet(t, s, q)
	q.URL = "http://other/xxxxx"
	_, err := s.Set(t.Context(), q)
	wantCode(t, "moving a masked path to another host", err, protocol.CodeInvalidArgs)
	if stored, err := s.get(t.Context(), "w"); err != nil || stored.URL != target {
		t.Errorf("got %+v and the error %v, want the URL %s", stored, err, target)
	}
}

func TestStore_ReplaceKeepsSecretAndRotateOverlaps(t *testing.T) {
	s, _ := openStore(t)
	q := definition("w")
	created := mustSet(t, s, q)
	_, err := s.Set(t.Context(), q)
	wantCode(t, "creating twice", err, protocol.CodeConflict)

	q.Secret, q.Replace, q.Revision, q.URL = "", true, created.Revision, "http://host/hook?token=S3cret"
	if got := mustSet(t, s, q); strings.Contains(got.URL, "S3cret") {
		t.Errorf("replace: got %+v, want a masked URL", got)
	}
	_, err = s.Set(t.Context(), q)
	wantCode(t, "replacing a stale revision", err, protocol.CodeConflict)

	rotated, err := s.Rotate(t.Context(), wire.WebhookRotateRequest{Name: "w", Secret: secretB})
	wantCode(t, "rotate", err, "")
	stored, err := s.get(t.Context(), "w")
	if err != nil {
		t.Fatal(err)
	}
	want := []signingKey{{Secret: secretB}, {Secret: secretA, Until: rotated.UpdatedAt.Add(wire.WebhookOverlap)}}
	if !reflect.DeepEqual(stored.Keys, want) || stored.URL != q.URL {
		t.Errorf("got %+v, want keys %+v and the unmasked URL", stored, want)
	}

	_, err = s.Remove(t.Context(), wire.WebhookRequest{Name: "w"})
	wantCode(t, "remove", err, "")
	_, err = s.Show(t.Context(), wire.WebhookRequest{Name: "w"})
	wantCode(t, "show after remove", err, protocol.CodeNotFound)
	wantCode(t, "stale write after remove", s.bucket.write(t.Context(), stored), protocol.CodeConflict)
}

func TestStore_ListPagesByName(t *testing.T) {
	s, _ := openStore(t)
	for _, name := range []string{"c", "a", "b"} {
		mustSet(t, s, definition(name))
	}
	for want, q := range map[string]wire.WebhooksRequest{"abc false": {}, "ab true": {Limit: 2}, "bc false": {After: "a", Limit: 2}} {
		page, err := s.List(t.Context(), q)
		var names strings.Builder
		for _, w := range page.Webhooks {
			names.WriteString(w.Name)
		}
		if got := fmt.Sprint(names.String(), " ", page.More); err != nil || got != want {
			t.Errorf("%+v: got %q, %v, want %q", q, got, err, want)
		}
	}
}

func TestStore_RefusesInvalidDefinitions(t *testing.T) {
	s, _ := openStore(t)
	for name, change := range map[string]func(*wire.WebhookSetRequest){
		"other scheme":       func(q *wire.WebhookSetRequest) { q.URL = "ftp://host" },
		"credentials":        func(q *wire.WebhookSetRequest) { q.URL = "http://u:p@host" },
		"two sources":        func(q *wire.WebhookSetRequest) { q.Execution, q.Route = "e", "r" },
		"observer and group": func(q *wire.WebhookSetRequest) { q.ObserverID, q.Group = "o", "g" },
		"negative backoff":   func(q *wire.WebhookSetRequest) { q.BackoffMs = -1 },
		"unknown jitter":     func(q *wire.WebhookSetRequest) { q.BackoffJitter = "wild" },
		"cap below backoff":  func(q *wire.WebhookSetRequest) { q.BackoffMs, q.BackoffMaxMs = 2, 1 },
		"invalid rate":       func(q *wire.WebhookSetRequest) { q.RateLimit = "fast" },
		"excessive burst":    func(q *wire.WebhookSetRequest) { q.GroupRateLimit = "1/1s,burst=2" },
		"short secret":       func(q *wire.WebhookSetRequest) { q.Secret = "whsec_AAAA" },
		"missing file":       func(q *wire.WebhookSetRequest) { q.Secret = "{file:absent}" },
		"no secret":          func(q *wire.WebhookSetRequest) { q.Secret = "" },
		"other variable":     func(q *wire.WebhookSetRequest) { q.Secret = "{env:PATH}" },
		"reference in URL":   func(q *wire.WebhookSetRequest) { q.URL += "?token={file:a}" },
	} {
		q := definition("w")
		change(&q)
		_, err := s.Set(t.Context(), q)
		wantCode(t, name, err, protocol.CodeInvalidArgs)
	}
}

func TestStore_RefusesDeniedTarget(t *testing.T) {
	s, _ := openStore(t)
	q := definition("w")
	mustSet(t, s, q)
	q.URL = "http://[::ffff:169.254.169.254]/latest"
	for _, q.Replace = range []bool{false, true} {
		_, err := s.Set(t.Context(), q)
		wantCode(t, "metadata address", err, protocol.CodeForbidden)
	}
}

func TestStore_RefusesConflictingOrdering(t *testing.T) {
	s, nc := openStore(t)
	meshtest.Reply(t, nc, wire.OpSubscription.Subject, wire.SubscriptionsPage{Subscriptions: []wire.SubscriptionInfo{
		{Name: "other", Topic: "orders", Group: "shared", Type: protocol.TypeFIFO},
	}})
	q := definition("w")
	q.Type, q.Group = protocol.TypeConcurrent, "shared"
	_, err := s.Set(t.Context(), q)
	wantCode(t, "concurrent webhook in a FIFO group", err, protocol.CodeConflict)
	q.Group = "own"
	mustSet(t, s, q)
}

func TestStore_ComparesAllOrderingOptions(t *testing.T) {
	s, nc := openStore(t)
	serial := protocol.QueueOptions{Type: protocol.TypeFIFO, Serial: protocol.Some(true), MaxPriority: 3}
	meshtest.Reply(t, nc, wire.OpSubscription.Subject, wire.SubscriptionsPage{Subscriptions: []wire.SubscriptionInfo{
		{Name: "other", Topic: "orders", Group: "shared", QueueOptions: serial},
	}})
	q := definition("w")
	q.Group = "shared"
	for _, q.QueueOptions = range []protocol.QueueOptions{
		{Type: protocol.TypeFIFO, Serial: protocol.Some(false)},
		{Type: protocol.TypeFIFO, GroupField: "customer"},
		{MaxPriority: 5},
	} {
		_, err := s.Set(t.Context(), q)
		wantCode(t, q.Describe(), err, protocol.CodeConflict)
	}
	q.QueueOptions = protocol.QueueOptions{Type: protocol.TypeFIFO}
	mustSet(t, s, q)
}

func TestStore_FIFOTopicWebhookIsSerialByDefault(t *testing.T) {
	s, nc := openStore(t)
	meshtest.Reply(t, nc, wire.OpSubscription.Subject, wire.SubscriptionsPage{})
	q := definition("new")
	q.Type = protocol.TypeFIFO
	mustSet(t, s, q)
	got, err := s.Show(t.Context(), wire.WebhookRequest{Name: "new"})
	if err != nil || got.Serial != protocol.Some(true) {
		t.Errorf("got serial %+v and error %v, want an explicit true", got.Serial, err)
	}
}
