package executions

import (
	"context"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/progress"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

// statusAfter returns the status of the execution e for the given rounds of reports.
func statusAfter(t *testing.T, m *Manager, rounds ...progress.Report) (protocol.ExecutionStatus, error) {
	t.Helper()
	c := StatusChecker{Manager: m, Progress: func(context.Context, string) (r progress.Report) {
		r, rounds = rounds[0], rounds[1:]
		return r
	}}
	return c.Status(t.Context(), "e", protocol.Empty{})
}

func TestStatus_NeedsTwoEqualIdleRounds(t *testing.T) {
	m, _ := newManager(t)
	with := func(s protocol.ExecutionStatus) progress.Report {
		return progress.Report{ExecutionStatus: s, Epoch: 1, Changes: 2}
	}
	idle, dead, partial := with(protocol.ExecutionStatus{}), with(protocol.ExecutionStatus{Dead: 1}), with(protocol.ExecutionStatus{PartialReason: "no owner"})
	for name, c := range map[string]struct {
		rounds []progress.Report
		want   bool
	}{
		"idle":                  {[]progress.Report{idle, idle}, true},
		"dead letters":          {[]progress.Report{dead, dead}, true},
		"delayed":               {[]progress.Report{with(protocol.ExecutionStatus{Delayed: 1})}, false},
		"next stage running":    {[]progress.Report{idle, with(protocol.ExecutionStatus{InFlight: 1})}, false},
		"redrive":               {[]progress.Report{dead, with(protocol.ExecutionStatus{InHandover: 1})}, false},
		"missed by both rounds": {[]progress.Report{idle, {Epoch: 1, Changes: 4}}, false},
		"failover":              {[]progress.Report{idle, {Epoch: 2, Changes: 2}}, false},
		"first round partial":   {[]progress.Report{partial}, false},
		"second round partial":  {[]progress.Report{idle, partial}, false},
	} {
		got, err := statusAfter(t, m, c.rounds...)
		registrytest.NoError(t, err)
		registrytest.Equal(t, "finished: "+name, got.Finished, c.want)
	}
}

func TestStatus_RefusesUnusedExecutionUnlessClosed(t *testing.T) {
	m, _ := newManager(t)
	_, err := statusAfter(t, m, progress.Report{}, progress.Report{})
	registrytest.WantError(t, err, protocol.CodeNotFound, "never had a message")
	mustClose(t, m, "e", false)
	got, err := statusAfter(t, m, progress.Report{}, progress.Report{})
	registrytest.NoError(t, err)
	registrytest.Equal(t, "finished", got.Finished, true)
}
