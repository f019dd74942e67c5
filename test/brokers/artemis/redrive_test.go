//go:build integration

package artemis_test

import (
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestRedriveTask_SurvivesDLQKills(t *testing.T) {
	t.Parallel()
	harness.CheckRemoteRedrive(t, fmt.Sprintf("{name: artemis, config: {url: %q}}", live.SharedArtemis(t).URL()))
}
