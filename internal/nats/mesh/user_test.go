package mesh_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

type actorRequest struct{ Actor string }

func TestEndpoint_BindsActorToUserInSubject(t *testing.T) {
	server := meshtest.Server(t)
	nc := meshtest.Connect(t, server)
	s := mustService(t, nc, "registry")
	echo := func(_ context.Context, q actorRequest) (actorRequest, error) { return q, nil }
	alice, err := nats.Connect(server.URL(), nats.CustomInboxPrefix(clientwire.InboxPrefix+"alice"), nats.Timeout(meshtest.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(alice.Close)
	ctx := meshtest.Context(t)
	if err := errors.Join(mesh.Endpoint(s, "edit", wire.OpConfigEdit.Subject, echo), mesh.Endpoint(s, "decide", wire.OpDecide.Subject, echo), s.Flush(ctx)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		nc           *nats.Conn
		header, want string
	}{{nc, "", "claimed"}, {nc, "bob", "bob"}, {alice, "", "alice"}, {alice, "bob", "alice"}} {
		got, err := mesh.Request[actorRequest](mesh.WithUser(ctx, c.header), c.nc, wire.OpConfigEdit.Subject, actorRequest{"claimed"})
		if err != nil || got.Actor != c.want {
			t.Errorf("header %q: got actor %q, %v, want %q", c.header, got.Actor, err, c.want)
		}
	}
	if _, err := mesh.Request[actorRequest](ctx, alice, wire.OpDecide.Subject, nil); !mesh.IsNoResponders(err) {
		t.Errorf("user form of an endpoint without a rule: got %v, want no responders", err)
	}
}

func TestRaw_DropsForeignReplySubjectAndDrainsBothForms(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	var replies []string // read after Drain, which must wait for the handler of both forms
	sub, err := mustService(t, nc, "registry").Raw("keepalive", clientwire.SubjectKeepalive+"*", "", func(m *nats.Msg) {
		replies = append(replies, m.Subject+" "+m.Reply)
	})
	if err != nil {
		t.Fatal(err)
	}
	const subject = clientwire.SubjectKeepalive + "w"
	err = nc.PublishRequest(subject, "_INBOX.x", nil)
	for _, reply := range []string{"_INBOX.x", "_INBOX_bob.x", "_INBOX_alice2.x", "_REPLY.alice.x", "_INBOX_alice.x", ""} {
		err = errors.Join(err, nc.PublishMsg(&nats.Msg{Subject: clientwire.UserSubject("alice", subject), Reply: reply}))
	}
	if err := errors.Join(err, sub.Drain(meshtest.Context(t))); err != nil {
		t.Fatal(err)
	}
	slices.Sort(replies)
	if want := []string{subject + " _INBOX.x", subject + " _INBOX_alice.none", subject + " _INBOX_alice.x"}; !slices.Equal(replies, want) {
		t.Errorf("got %q, want %q", replies, want)
	}
}

func TestEndpoint_FloodOfOneUserDoesNotDelayOthers(t *testing.T) {
	nc, ctx := meshtest.Connect(t, meshtest.Server(t)), meshtest.Context(t)
	s := mustService(t, nc, "registry")
	release := make(chan struct{})
	defer close(release)
	handle := func(ctx context.Context, _ protocol.Empty) (protocol.Empty, error) {
		if mesh.UserOf(ctx) == "alice" {
			<-release
		}
		return protocol.Empty{}, nil
	}
	err := errors.Join(mesh.Endpoint(s, "register", clientwire.SubjectRegister, handle), s.Flush(ctx))
	for range 4096 { // fills her queue
		err = errors.Join(err, nc.PublishMsg(&nats.Msg{Subject: clientwire.SubjectRegister, Header: nats.Header{wire.HeaderUser: {"alice"}}}))
	}
	if err != nil {
		t.Fatal(err)
	}
	for user, want := range map[string]protocol.Code{"alice": protocol.CodeUnavailable, "bob": "", "": ""} {
		if _, err := mesh.Request[protocol.Empty](mesh.WithUser(ctx, user), nc, clientwire.SubjectRegister, nil); protocol.CodeOf(err) != want {
			t.Errorf("user %q: got %v, want the code %q", user, err, want)
		}
	}
}
