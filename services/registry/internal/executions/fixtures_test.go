package executions

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
)

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/executions", map[string]any{
		"execution_doc": executionDoc{},
	})
}
