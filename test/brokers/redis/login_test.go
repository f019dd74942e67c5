//go:build integration

package redis_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestAddressList_FailsOver(t *testing.T) {
	t.Parallel()
	harness.ProxiedBroker{Kind: "redis", URLs: map[string]string{"redis_url": live.SharedRedis(t).URL()}, TopicsOnly: true}.CheckFailover(t)
}
