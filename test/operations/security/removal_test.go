package security_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// A node that was cut off from its cluster forwards the requests of a removed user. A service's
// connection with that user's inbox sends the same messages.
func TestUserRemoval_RefusesLateAdministrativeChanges(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	m.AddUser(t, "eve", wire.RoleAdmin, wire.Restrictions{})
	m.AsAdmin(t, wire.OpUserRemove.Subject, wire.UserRemoveRequest{Name: "eve"})
	late := m.Connect(t, m.Service, nats.CustomInboxPrefix(clientwire.InboxPrefix+"eve"))
	_, credential := m.NewCredential(t, "backdoor")
	for subject, q := range map[string]any{
		wire.OpUserAdd.Subject:    wire.UserAddRequest{Name: "backdoor", Role: wire.RoleAdmin, Credential: credential},
		wire.SubjectBackupBegin:   protocol.Empty{},
		wire.OpWebhookSet.Subject: protocol.Empty{},
	} {
		if _, err := mesh.Request[protocol.Empty](meshtest.Context(t), late, subject, q); protocol.CodeOf(err) != protocol.CodeForbidden {
			t.Errorf("%s: got %v, want FORBIDDEN", subject, err)
		}
	}
}

func TestRevocation_EndsWaitingHTTPRequests(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	ctx, sdk, service := meshtest.Context(t), connectSDK(t, m, m.Admin), connect(t, m, m.Service)
	check(t, errorOf(sdk.Define(ctx, "mail", client.ResultTTL(time.Hour))))
	job, err := sdk.Enqueue(ctx, "mail", "send", []byte("{}"))
	check(t, err)
	check(t, errorOf(sdk.Publish(ctx, client.Queue("run", "r"), nil)))
	forwarded := service.tap(t, clientwire.SubjectMessageStatus, clientwire.SubjectExecutionStatus+"*", clientwire.FunctionSubject("a", "silent"))
	rotate := func(name string, graceMs int64) {
		_, credential := m.NewCredential(t, name+"-next")
		m.AsAdmin(t, wire.OpUserRotate.Subject, wire.UserRotateRequest{Name: name, Credential: credential, GraceMs: graceMs})
	}
	for name, revoke := range map[string]func(name string){
		"removed": func(name string) { m.AsAdmin(t, wire.OpUserRemove.Subject, wire.UserRemoveRequest{Name: name}) },
		"rotated": func(name string) { rotate(name, 0) },
		"expired": func(name string) { rotate(name, 100) },
	} {
		w := web{t, m, m.HTTPClient(t), m.AddUser(t, name, wire.RoleProducer, wire.Restrictions{}).Token}
		routes := []string{"GET /handles/" + job.Handle + "?wait_ms=25000", "GET /executions/run/status?wait_ms=25000", "POST /functions/a/silent"}
		results := make(chan string, len(routes))
		for _, route := range routes {
			go func() {
				method, path, _ := strings.Cut(route, " ")
				status, text, err := w.try(method, "/api/v1"+path, "")
				results <- fmt.Sprint(status, " ", route, " ", text, err)
			}()
		}
		for admitted := map[string]bool{}; len(admitted) < len(routes); {
			admitted[receive(t, forwarded).Subject] = true
		}
		revoke(name)
		for range routes {
			if got := receive(t, results); !strings.HasPrefix(got, "401 ") || !strings.Contains(got, "interrupted") {
				t.Errorf("%s: got %s, want an interruption with the status 401", name, got)
			}
		}
		for service.flush(t); len(forwarded) > 0; {
			<-forwarded
		}
	}
}
