package chaos_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

var killsPerRound = harness.Size(2, 5)

// scriptedOutcome derives an outcome from the job number, generation (redrive count) and attempt,
// so that every job's deliveries are predictable.
func scriptedOutcome(job, generation, attempt int) protocol.Outcome {
	switch job % 20 {
	case 1, 2:
		return failedIf(attempt == 1)
	case 3:
		return failedIf(attempt < maxRetries)
	case 4: // dead-lettered until redriven
		return failedIf(generation == 0)
	case 5:
		return rejectedIf(generation == 0)
	case 6: // fails once more after the redrive
		return failedIf(generation == 0 || attempt == 1)
	case 7: // most succeed immediately; a few are always rejected
		return rejectedIf(job%200 == 7)
	default:
		return protocol.Acknowledged
	}
}

func failedIf(yes bool) protocol.Outcome {
	if yes {
		return protocol.Failed
	}
	return protocol.Acknowledged
}

func rejectedIf(yes bool) protocol.Outcome {
	if yes {
		return protocol.Rejected
	}
	return protocol.Acknowledged
}

// The mesh is killed repeatedly while clients publish, handle, fail and redrive. Every confirmed
// message must end up acknowledged, dead-lettered or discarded after exactly the expected
// deliveries. The workers survive the kills, so no delivery may be duplicated.
func TestMeshKill_NoLossOrDuplicates(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	soak := harness.Soak(t)
	began, kills := time.Now(), 0
	for round := 1; ; round++ {
		l := &load{t: t, mesh: m, execution: "round-" + strconv.Itoa(round), decide: scriptedOutcome, duration: handlerDuration}
		l.start()
		for range killsPerRound {
			killAndRestart(l)
			kills++
		}
		l.mesh.Balanced() // must also hold under load
		l.progress(1000)
		l.awaitOperator()
		if v := l.finish(); v.Repeated > 0 || v.Dead == 0 || v.Discarded == 0 || v.Redriven == 0 {
			t.Errorf("round %d: got duplicate deliveries, or the load skipped an operation: %+v", round, v)
		}
		l.client.Close(t.Context())
		if t.Failed() || soak == 0 || kills >= max(60, harness.Kills(t)) && time.Since(began) > soak {
			t.Logf("%d kills", kills)
			return
		}
	}
}

// killAndRestart kills the mesh at a random point, often shortly after the previous restart.
// Sometimes it also kills the mesh during startup.
func killAndRestart(l *load) {
	l.t.Helper()
	l.progress(1 + harness.Random(l.t).Int64N(20)*harness.Random(l.t).Int64N(100))
	l.mesh.Kill()
	for harness.Random(l.t).IntN(3) == 0 {
		l.mesh.StartAndKill(time.Duration(harness.Random(l.t).IntN(500)) * time.Millisecond)
	}
	l.mesh.Restart()
}

// handlerDuration makes every tenth job slow, so that some handlers run during an outage.
func handlerDuration(job int) time.Duration {
	if job%10 != 0 {
		return 0
	}
	return time.Duration(job%300) * time.Millisecond
}
