package ready

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

func TestMain(m *testing.M) {
	testseed.ConfigureRapid()
	m.Run()
}
