//go:build !no_pulsar

package pulsar

import (
	"encoding/json"
	"testing"
)

func TestPolicies_EvictionFollowsBrokerDefaults(t *testing.T) {
	t.Parallel()
	const blockingSize = `{"destination_storage": {"policy": "producer_exception"}}`
	for _, c := range []struct {
		quotas, defaultLimit string // the broker's default policy is eviction
		want                 bool
	}{
		{`{}`, "", false},
		{`{}`, "backlogQuotaDefaultLimitGB", true},
		{blockingSize, "backlogQuotaDefaultLimitBytes", false},
		{blockingSize, "backlogQuotaDefaultLimitSecond", true},
		{`{"message_age": {"policy": "consumer_backlog_eviction"}}`, "", true},
	} {
		var p policies
		if err := json.Unmarshal([]byte(c.quotas), &p.BacklogQuota); err != nil {
			t.Fatal(err)
		}
		defaults := map[string]string{"backlogQuotaDefaultRetentionPolicy": eviction, "backlogQuotaDefaultLimitGB": "-1.0"}
		defaults[c.defaultLimit] = "10"
		if got := p.evictsBacklog(defaults); got != c.want {
			t.Errorf("%+v: got %v, want %v", c, got, c.want)
		}
	}
}
