package registry_test

import (
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
)

func TestAuditLog_RecordsStartupChangesAndBuiltinFunctionsOnce(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	retention := int64(1234)
	o := registry.Options{Config: registry.ConfigOptions{Change: config.Overrides{SubscriberRetentionMs: &retention}.Document()}}
	mustStop(t, mustStart(t, server, o))
	mustStart(t, server, o) // changes nothing
	nc := meshtest.Connect(t, server)
	meshtest.Reply(t, nc, wire.OpDLQRedrive.Subject, wire.DLQOpReply{})
	subject := clientwire.FunctionSubject("app", clientwire.FunctionRedrive)
	if _, err := mesh.Request[wire.RedriveReply](mesh.WithUser(meshtest.Context(t), "alice"), nc, subject, wire.TargetRequest{Queue: "mail"}); err != nil {
		t.Fatal(err)
	}
	var got [][5]string
	meshtest.Eventually(t, "the function call's entry", func() bool {
		got = nil
		for _, e := range request[wire.AuditLogPage](t, nc, wire.OpAuditLog.Subject, wire.AuditLogRequest{}).Entries {
			got = append(got, [5]string{e.Actor, e.SelfReported, e.Action, e.Target, e.Detail})
		}
		return len(got) > 0 && got[0][0] == "alice"
	})
	want := [][5]string{
		{"alice", "", "dlq.redrive", "queue=mail", "count=0"},
		{"local", "registry", "config.change", "config=mesh startup=true", "revision=1 keys=subscriber_retention_ms"},
	}
	if !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}
