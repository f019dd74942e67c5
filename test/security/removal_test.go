package security_test

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// A node that was cut off from its cluster forwards the requests of a removed user. A service's
// connection with that user's inbox sends the same messages.
func TestUserRemoval_RefusesLateAdministrativeChanges(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	m.AddUser(t, "eve", protocol.RoleAdmin, protocol.Restrictions{})
	m.AsAdmin(t, protocol.OpUserRemove.Subject, protocol.UserRemoveRequest{Name: "eve"})
	late := m.Connect(t, m.Service, nats.CustomInboxPrefix(protocol.InboxPrefix+"eve"))
	_, credential := m.NewCredential(t, "backdoor")
	for subject, q := range map[string]any{
		protocol.OpUserAdd.Subject:    protocol.UserAddRequest{Name: "backdoor", Role: protocol.RoleAdmin, Credential: credential},
		protocol.SubjectBackupBegin:   protocol.Empty{},
		protocol.OpWebhookSet.Subject: protocol.Empty{},
	} {
		if _, err := mesh.Request[protocol.Empty](meshtest.Context(t), late, subject, q); protocol.CodeOf(err) != protocol.CodeForbidden {
			t.Errorf("%s: got %v, want FORBIDDEN", subject, err)
		}
	}
}
