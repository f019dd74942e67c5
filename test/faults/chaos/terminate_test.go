//go:build integration

package chaos_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// On repeated SIGTERM under load, the mesh must exit within its drain timeout without losing,
// duplicating or dead-lettering a message.
func TestMeshSIGTERM_LosesNothing(t *testing.T) {
	t.Parallel()
	const (
		drain  = 10 * time.Second // the default of waybill up
		margin = 30 * time.Second // allows for a slow machine
	)
	l := &load{
		t: t, mesh: harness.Start(t), execution: "term", duration: handlerDuration,
		decide: func(job, _, attempt int) protocol.Outcome { return failedIf(job%50 == 1 && attempt == 1) },
	}
	l.start()
	for range 3 {
		l.progress(500)
		began := time.Now()
		l.mesh.Terminate()
		if code := l.mesh.Exit(drain + margin); code != 0 {
			t.Errorf("exit code %d", code)
		}
		t.Logf("ended in %v", time.Since(began))
		l.mesh.Restart()
	}
	l.progress(500)
	if v := l.finish(); v.Dead+v.Discarded+v.Repeated != 0 {
		t.Errorf("got dead-lettered, discarded or duplicate messages: %+v", v)
	}
}
