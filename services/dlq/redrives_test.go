package dlq

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestRedrives_CoverSelectedExecutionsBetweenBatches(t *testing.T) {
	for name, tc := range map[string]struct {
		selector wire.DLQSelector
		want     bool
	}{
		"all":                       {want: true},
		"its execution":             {wire.DLQSelector{Execution: "e"}, true},
		"its queue":                 {wire.DLQSelector{Queue: "/queue/e/r"}, true},
		"another execution":         {wire.DLQSelector{Execution: "other"}, false},
		"its application":           {wire.DLQSelector{Applications: wire.Applications{"shop"}}, true},
		"another application":       {wire.DLQSelector{Applications: wire.Applications{"shop-admin"}}, false},
		"another application in it": {wire.DLQSelector{Execution: "e", Applications: wire.Applications{"shop-admin"}}, false},
		"a named queue":             {wire.DLQSelector{Queue: "/jobs/mail"}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var rs redrives
			queues := []*ledger.Queue{{Name: "/queue/e/shop.r"}}
			rs.note(tc.selector)
			if rs.covers("e", queues) != tc.want {
				t.Errorf("%s: got %v, want %v", name, !tc.want, tc.want)
			}
			time.Sleep(2 * wire.RedriveGap) //nolint:forbidigo // advances the fake clock of synctest
			if rs.covers("e", queues) {
				t.Errorf("%s: got a redrive after its last batch, want none", name)
			}
		})
	}
}
