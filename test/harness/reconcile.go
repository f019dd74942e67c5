package harness

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/internal/ops/admin"
)

// Reconcile runs `waybill mesh reconcile` and returns its report and exit code.
func (m *Mesh) Reconcile() (r admin.Reconciliation, code int) {
	m.t.Helper()
	output := m.Run("mesh", "reconcile", "--json")
	if err := json.Unmarshal([]byte(output.Stdout), &r); err != nil {
		m.t.Fatalf("waybill mesh reconcile: %d %s%s", output.Code, output.Stdout, output.Stderr)
	}
	return r, output.Code
}

// Balanced runs `waybill mesh reconcile` and fails the test unless the mesh's counters match the stored
// messages.
func (m *Mesh) Balanced() admin.Reconciliation {
	m.t.Helper()
	r, code := m.Reconcile()
	if code != 0 || !r.Balanced || r.Ledgers == 0 {
		m.t.Errorf("reconciliation is not balanced (exit code %d): %+v", code, r)
	}
	return r
}

// ExitInconclusive is the exit code of `waybill mesh reconcile` when it cannot determine whether a
// remote broker is missing messages.
const ExitInconclusive = 8

// NothingMissing fails the test unless reconciliation is balanced or inconclusive. Use it
// instead of Balanced after killing a router that has queues on a remote broker.
func (m *Mesh) NothingMissing() admin.Reconciliation {
	m.t.Helper()
	r, code := m.Reconcile()
	if code != 0 && code != ExitInconclusive || r.Missing != 0 || r.Ledgers == 0 {
		m.t.Errorf("reconcile: got exit code %d, want 0 or %d with nothing missing: %+v", code, ExitInconclusive, r)
	}
	return r
}
