package logthrottle_test

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

func TestNew_DropsAndCountsExcessRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log := logthrottle.New(slog.New(slog.NewTextHandler(&out, nil)))
		for i := range logthrottle.Burst + 100 {
			log.With("client", i).Warn("refused")
		}
		<-time.After(time.Second)
		log.Warn("refused")
		if got := out.String(); strings.Count(got, "\n") != logthrottle.Burst+1 || !strings.HasSuffix(got, "suppressed=100\n") {
			t.Errorf("got %s; want %d lines, the last with suppressed=100", got, logthrottle.Burst+1)
		}
	})
}
