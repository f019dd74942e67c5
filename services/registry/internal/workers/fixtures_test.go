package workers

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/workers", map[string]any{
		"worker_doc":     workerDoc{},
		"policy_doc":     policyDoc{},
		"feed_state":     feedState{},
		"claims_doc":     claimsDoc{},
		"id_reservation": idReservation{},
	})
}
