package router

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
)

func TestRevalidate_KeepsDeliveryFromErasedMemoryStore(t *testing.T) {
	old := string(Qtoken_NewSigner([16]byte{1}).Append(nil, Qtoken_Token{Key: 1}))
	for durability, want := range map[string]assignment{
		protocol.DurabilityMemory: assignmentValid,
		protocol.DurabilityFsync:  assignmentRevoked,
	} {
		sh := &shard{env: &Service{builtin: builtin.New(durability, nil)}, signer: Qtoken_NewSigner([16]byte{2})}
		if got := assignmentOf(sh, nil, old); got != want {
			t.Errorf("%s: got assignment %d, want %d", durability, got, want)
		}
	}
}
