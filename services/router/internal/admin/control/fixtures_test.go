package control

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/control", map[string]any{
		"pause_record": pauseRecord{}, "cancel_step": CancelStep{}, "cancel_result": CancelResult{},
		"peek_step": PeekStep{}, "peek_result": PeekResult{}, "running_step": RunningStep{},
	})
}
