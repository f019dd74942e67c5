package remote

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestTrim_DelaysLaterUseOfQueue(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		q.removeTime, q.sink = time.Second, nil
		f.Trim("q", false, func() { f.t.Error("got a failure, want none") })
		var isDeclared bool
		f.Declare("q", func(err error) { isDeclared = err == nil })
		f.Demand("q", broker.Demand{Window: 7})
		f.advance(0)
		want(f, "declared or consumed during the deletion", isDeclared || q.sink != nil, false)
		f.advance(q.removeTime)
		want(f, "declared and consumed afterwards", isDeclared && q.exists && q.sink != nil, true)
	}, func(info *driver.Info) { info.SetupConcurrency = 2 })
}

func TestTrim_RefusesUseWhileDeletionIsUnconfirmed(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		q.err = driver.ErrUnconfirmed
		f.Trim("q", false, func() {})
		f.advance(0)
		q.err = nil
		for _, wantCode := range []protocol.Code{protocol.CodeUnavailable, ""} {
			code := protocol.CodeInternal
			f.Declare("q", func(err error) { code = protocol.CodeOf(err) })
			f.advance(sweepDelay)
			want(f, "code", code, wantCode)
		}
	})
}

func TestTrim_LeavesRetryToCaller(t *testing.T) {
	run(t, func(f *fixture) {
		q, failures := f.addQueue("q"), 0
		q.err = driver.ErrUnconfirmed
		f.Trim("q", false, func() { failures++ })
		f.advance(0)
		q.err = nil
		f.advance(time.Hour)
		want(f, "failures", failures, 1)
		want(f, "queue exists", q.exists, true)
		f.Trim("q", false, func() { failures++ })
		f.advance(0)
		want(f, "queue exists after the second call", q.exists, false)
		want(f, "HasQueue", f.HasQueue("q"), true)
	})
}
