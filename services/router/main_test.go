package router_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/services/router/invariant"
)

func TestMain(m *testing.M) {
	invariant.Enable()
	meshtest.Main(m)
}
