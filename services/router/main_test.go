package router_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

func TestMain(m *testing.M) {
	queue.EnforceTransitions()
	meshtest.Main(m)
}
