package remote

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/remote", map[string]any{
		"retry_state":  retryState{},
		"queue_record": queueRecord{},
	})
}
