package dlq

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestRedrives_CoverSelectedExecutionsBetweenBatches(t *testing.T) {
	for name, tc := range map[string]struct {
		selector wire.DLQSelector
		want     bool
	}{
		"all":               {want: true},
		"its execution":     {wire.DLQSelector{Execution: "e"}, true},
		"its queue":         {wire.DLQSelector{Queue: "/queue/e/r"}, true},
		"another execution": {wire.DLQSelector{Execution: "other"}, false},
		"a named queue":     {wire.DLQSelector{Queue: "/jobs/mail"}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var rs redrives
			rs.note(tc.selector)
			if rs.covers("e") != tc.want {
				t.Errorf("%s: got %v, want %v", name, !tc.want, tc.want)
			}
			time.Sleep(2 * redriveGap) //nolint:forbidigo // advances the fake clock of synctest
			if rs.covers("e") {
				t.Errorf("%s: got a redrive after its last batch, want none", name)
			}
		})
	}
}
