package security_test

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

func TestUserRemoval_EndsWorkersAndConnections(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	admin := connect(t, m, m.Admin)
	gone, kept := m.AddUser(t, "gone", wire.RoleWorker, only("a")), m.AddUser(t, "kept", wire.RoleWorker, only("a"))
	queue := clientwire.SubscriptionSpec{Execution: "a", Route: "tasks"}
	removed, idle := startWorker(t, connect(t, m, gone), "w", queue), connect(t, m, gone)
	held := removed.hold(t)
	successor := startWorker(t, connect(t, m, kept), "w", queue)
	if got, want := workerIDs(t, admin), []string{"gone/w", "kept/w"}; !slices.Equal(got, want) {
		t.Fatalf("before the removal: got workers %q, want %q", got, want)
	}

	m.AsAdmin(t, wire.OpUserRemove.Subject, wire.UserRemoveRequest{Name: gone.Name})
	if got, want := workerIDs(t, admin), []string{"kept/w"}; !slices.Equal(got, want) {
		t.Errorf("after the removal: got workers %q, want %q", got, want)
	}
	meshtest.Eventually(t, "the removed user's connections are closed", func() bool { return removed.IsClosed() && idle.IsClosed() })
	d := successor.next(t)
	if got, want := d.Header.Get(protocol.HeaderMessageID), held.Header.Get(protocol.HeaderMessageID); got != want {
		t.Errorf("the remaining worker got message %s, want %s", got, want)
	}
	successor.acknowledge(t, successor.conn, d)
}

// A delivery's token lets any worker settle it, and a bearer token or its hash is a credential.
func TestViewer_SeesNoTokens(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	live := liveSubjects(t, connect(t, m, m.Service))
	owner, viewer := m.AddUser(t, "owner", wire.RoleWorker, only("a")), m.AddUser(t, "vera", wire.RoleViewer, wire.Restrictions{})
	w := startWorker(t, connect(t, m, owner), "w", clientwire.SubscriptionSpec{Execution: "a", Route: "tasks"})
	d := w.hold(t)
	id := d.Header.Get(protocol.HeaderMessageID)
	replies := viewerReplies(t, connect(t, m, viewer), live, id)
	for _, path := range []string{"/metrics", "/readyz", "/api/v1/messages/" + id, "/api/v1/workers", "/api/v1/queues"} {
		replies[path] = get(t, m, viewer, path)
	}
	for source, reply := range replies {
		for _, secret := range []string{d.token, owner.Token, users.HashToken(owner.Token), users.HashToken(m.Admin.Token)} {
			if strings.Contains(reply, secret) {
				t.Errorf("%s reveals the token %s: %s", source, secret, reply)
			}
		}
	}
	for source, want := range map[string]string{"wb.v1.registry.workers": "owner/w", "wb.v1.router.history": "/queue/a/tasks", "wb.v1.router.shard.*.entry": "owner/w"} {
		if !strings.Contains(replies[source], want) {
			t.Errorf("%s: got %s, want it to describe %s", source, replies[source], want)
		}
	}
	w.acknowledge(t, w.conn, d)
}

// viewerReplies asks each endpoint for viewers about a message in /queue/a/tasks. It returns the
// replies by the endpoint's pattern.
func viewerReplies(t *testing.T, viewer conn, live []string, id string) map[string]string {
	t.Helper()
	history := request[wire.HistoryReply](t, viewer, wire.HistorySubject("router"), wire.HistoryRequest{MessageID: id})
	if len(history.Histories) != 1 {
		t.Fatalf("got the histories %+v, want one", history.Histories)
	}
	bodies := []string{ // an endpoint refuses a field that it does not know
		"{}", fmt.Sprintf(`{"message_id": %q}`, id), fmt.Sprintf(`{"key": %d}`, history.Histories[0].Key),
		`{"queue": "/queue/a/tasks"}`, `{"effective": true}`, `{"queue": "/queue/a/tasks", "effective": true}`,
	}
	replies := map[string]string{}
	for _, pattern := range endpoints[viewers] {
		for _, subject := range within(live, pattern) {
			for _, body := range bodies {
				reply, err := viewer.RequestWithContext(meshtest.Context(t), viewer.own(subject), []byte(body))
				check(t, err)
				replies[pattern] += string(reply.Data)
			}
		}
	}
	return replies
}

func get(t *testing.T, m *secured.Mesh, u secured.User, path string) string {
	t.Helper()
	q, err := http.NewRequestWithContext(meshtest.Context(t), http.MethodGet, m.HTTP()+path, http.NoBody)
	check(t, err)
	q.Header.Set("Authorization", "Bearer "+u.Token)
	response, err := m.HTTPClient(t).Do(q)
	check(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	check(t, err)
	if response.StatusCode != http.StatusOK {
		t.Errorf("GET %s: got %s %s, want 200", path, response.Status, body)
	}
	return string(body)
}

// The gateway listens on loopback here, so only authentication can turn this default on. No message
// is published, so the permitted target is never called.
func TestWebhooks_PrivateTargetsAreDeniedByDefault(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	admin := connect(t, m, m.Admin)
	for host, want := range map[string]protocol.Code{
		"203.0.113.1": "",
		"127.0.0.1":   protocol.CodeForbidden, "localhost": protocol.CodeForbidden, "[::1]": protocol.CodeForbidden,
		"10.0.0.1": protocol.CodeForbidden, "172.16.0.1": protocol.CodeForbidden, "192.168.0.1": protocol.CodeForbidden,
		"[fd00::1]": protocol.CodeForbidden, "[::ffff:10.0.0.1]": protocol.CodeForbidden, "169.254.169.254": protocol.CodeForbidden,
	} {
		body := fmt.Sprintf(`{"name": "w", "url": "http://%s/", "execution": "a", "route": "unused", "secret": "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="}`, host)
		if got := admin.errorCode(t, wire.OpWebhookSet.Subject, nil, body); got != want {
			t.Errorf("webhook to %s: got code %q, want %q", host, got, want)
		}
	}
}
