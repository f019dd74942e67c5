//go:build integration

package polyglot_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestRateLimit_IsSetRemovedAndValidated(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		d := l.start(t, m.URL, nil)
		awaitLimits := func(queue string, want wire.RateLimits) {
			t.Helper()
			harness.Await(t, "the rate limits of "+queue, func() bool { return m.QueueNamed(queue).RateLimits == want })
		}
		work := object{"ref": "work", "kind": "work", "execution": "E1", "route": l.name}
		limits := object{"rate_limit": "1000000/24h", "group_rate_limit": "5/1s"}
		for queue, set := range map[string]func(){
			scope.ScopedName("E1", l.name): func() {
				d.must("subscribe", with(work, object{"options": with(limits, object{"type": "fifo"})}))
			},
			l.name + "::@g": func() {
				options := with(limits, object{"consumer_group": "g", "group_field": "tenant"})
				d.must("subscribe", object{"ref": "observe", "kind": "observe", "topic": l.name, "options": options})
			},
			scope.JobsQueue(l.name): func() {
				d.must("define", object{"queue": l.name, "options": with(limits, object{"group_field": "tenant"})})
			},
		} {
			set()
			awaitLimits(queue, wire.RateLimits{RateLimit: "1000000/24h", GroupRateLimit: "5/1s"})
		}
		d.must("define", object{"queue": "*/" + l.name, "options": object{"rate_limit": "7/1s", "group_rate_limit": "3/1s"}})
		awaitLimits(scope.ScopedName("E1", l.name), wire.RateLimits{
			RateLimit: "1000000/24h", GroupRateLimit: "5/1s", AllExecutions: wire.SharedRates{RateLimit: "7/1s", GroupRateLimit: "3/1s"},
		})
		d.must("define", object{"queue": l.name, "options": object{"rate_limit": "none"}})
		awaitLimits(scope.JobsQueue(l.name), wire.RateLimits{GroupRateLimit: "5/1s"})
		d.must("define", object{"queue": l.name, "options": object{"type": "concurrent", "group_field": "tenant", "group_concurrency": 2, "rate_limit": "9/1h,burst=4"}})
		awaitLimits(scope.JobsQueue(l.name), wire.RateLimits{RateLimit: "9/1h,burst=4", GroupRateLimit: "5/1s", GroupConcurrency: 2})

		for _, limit := range []string{"", "100", "0/1s", "1000001/1s", "1/500ms", "1/25h", "1/1s\nx", "9/1s,burst=1", "9/1s,burst=5"} {
			d.mustFail(protocol.CodeInvalidArgs, "subscribe", with(work, object{"ref": "invalid", "options": object{"rate_limit": limit}}))
		}
		d.mustFail(protocol.CodeInvalidArgs, "subscribe", with(work, object{"ref": "invalid", "options": object{"group_concurrency": 0}}))
		d.mustFail(protocol.CodeInvalidArgs, "subscribe", object{"ref": "invalid", "kind": "listen", "topic": l.name, "options": object{"rate_limit": "1/1s"}})
	})
}
