//go:build integration

package pulsar_test

import (
	"testing"

	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestRedriveTask_SurvivesDLQKills(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	harness.CheckRemoteRedrive(t, brokerConfig(server.URL(), server, server.Namespace(t), loadDelayMs, "native"))
}
