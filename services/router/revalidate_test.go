package router

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/token"
)

func TestRevalidate_KeepsDeliveryFromErasedMemoryStore(t *testing.T) {
	old := string(token.NewSigner([16]byte{1}).Append(nil, token.Token{Key: 1}))
	for durability, want := range map[string]assignment{
		protocol.DurabilityMemory: assignmentValid,
		protocol.DurabilityFsync:  assignmentRevoked,
	} {
		sh := &shard{env: &shardEnv{builtin: builtin.New(durability, nil)}, signer: token.NewSigner([16]byte{2})}
		if got := assignmentOf(sh, nil, old); got != want {
			t.Errorf("%s: got assignment %d, want %d", durability, got, want)
		}
	}
}
