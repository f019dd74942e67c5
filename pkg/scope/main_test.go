package scope_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

func TestMain(m *testing.M) {
	testseed.ConfigureRapid()
	goleak.VerifyTestMain(m)
}
