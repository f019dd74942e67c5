package router

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
)

func TestRevalidate_KeepsDeliveryFromErasedMemoryStore(t *testing.T) {
	old := string(newSeal([16]byte{1}).append(nil, token{key: 1}))
	for durability, want := range map[string]assignment{
		protocol.DurabilityMemory: assignmentValid,
		protocol.DurabilityFsync:  assignmentRevoked,
	} {
		l := &shard{s: &Service{builtin: builtin.New(durability, nil)}, seal: newSeal([16]byte{2})}
		if got := assignmentOf(l, nil, old); got != want {
			t.Errorf("%s: got assignment %d, want %d", durability, got, want)
		}
	}
}
