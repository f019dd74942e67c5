package security_test

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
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
