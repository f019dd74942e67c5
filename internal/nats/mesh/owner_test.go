package mesh_test

import (
	"testing"
	"testing/synctest"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestAwaitOwner_RetriesOnlyRetryableErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, codes := range [][]protocol.Code{{protocol.CodeUnavailable, protocol.CodeConflict}, {protocol.CodeUnavailable}} {
			calls, last := 0, len(codes)-1
			_, err := mesh.AwaitOwner(t.Context(), "router-00", mesh.IsUnavailable, func() (int, error) {
				calls++
				return 0, protocol.Errorf(codes[min(calls-1, last)], "refused")
			})
			if protocol.CodeOf(err) != codes[last] || calls < 2 || last > 0 && calls > 2 {
				t.Errorf("replies %v: got %v after %d calls", codes, err, calls)
			}
		}
	})
}
