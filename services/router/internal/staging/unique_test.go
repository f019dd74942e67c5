package staging

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
)

func (f *fixture) submitKeyed(id byte) *Publication {
	if f.stager.Keys == nil {
		f.stager.Keys = &UniqueKeys{Backlog: new(queue.Backlog)}
		f.stager.Keys.Open()
	}
	p := &Publication{
		Route: &publish.Route{Queue: "/queue/e/r"}, Reply: "reply", Message: message.Message{ID: protocol.MessageID{id}},
		Unique: &publish.Unique{Key: message.UniqueKey{Key: "k"}},
	}
	f.stager.Submit(p)
	return p
}

func TestUniqueKey_ReceiptWaitsForCommitAndIgnoresQuota(t *testing.T) {
	f := newFixture(t, limits.Limits{QueueMessages: 1})
	f.submitKeyed(1)
	f.submitKeyed(2)
	shardtest.Equal(t, "stored", len(f.Builtin.Published), 1)
	shardtest.Equal(t, "replies before the commit", len(f.replies), 0)
	f.Ledger.Commit()
	f.wantReply(t, `"duplicate":true`, `"key_held":true`, protocol.MessageID{1}.String(), protocol.DurabilityFsync)

	f.stager.RefuseAll([]any{keptPublish{&f.stager, f.submitKeyed(3)}})
	f.wantReply(t, string(protocol.CodeUnavailable))
}

func TestUniqueKey_RefusedOnRemoteBroker(t *testing.T) {
	f := newFixture(t, limits.Limits{})
	remote := shardtest.NewBroker("remote")
	remote.Config.Capabilities.UniqueKeys = false
	f.UseBroker(remote)
	f.submitKeyed(1)
	f.wantReply(t, string(protocol.CodeUnsupported), "unique keys")
}
