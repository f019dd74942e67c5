package router

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
)

func TestRevalidate_KeepsDeliveryFromErasedMemoryStore(t *testing.T) {
	old := string(newSigner([16]byte{1}).appendSigned(nil, token{key: 1}))
	for durability, want := range map[string]assignment{
		protocol.DurabilityMemory: assignmentValid,
		protocol.DurabilityFsync:  assignmentRevoked,
	} {
		sh := &shard{svc: &Service{builtin: builtin.New(durability, nil)}, signer: newSigner([16]byte{2})}
		if got := assignmentOf(sh, nil, old); got != want {
			t.Errorf("%s: got assignment %d, want %d", durability, got, want)
		}
	}
}
