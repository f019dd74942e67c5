//go:build integration

package chaos_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// With `delay: mesh`, failed messages move from the broker to the mesh. Killing the mesh at any
// point must neither lose them nor deliver them early.
func TestRabbitMQMeshDelay_SurvivesMeshKill(t *testing.T) {
	t.Parallel()
	r := live.SharedRabbitMQ(t)
	m := harness.Start(t, harness.OnRabbitMQ(t, r.VirtualHost(t), "delay: mesh")...)
	l := &load{t: t, mesh: m, execution: "delayed", decide: scriptedOutcome, duration: handlerDuration}
	l.start()
	d := startDelayProbe(l)
	l.progress(300)
	for range harness.Rounds(t, 3, harness.Kills(t)) {
		l.fault(func() { killAndRestart(l) })
		d.publish()
	}
	l.progress(300)
	l.stop()
	l.running.Wait()
	l.audit.CheckAtLeastOnce(t, m, l.executions())
	d.finish()
	m.NothingMissing()
}
