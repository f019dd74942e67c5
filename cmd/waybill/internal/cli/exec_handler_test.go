//go:build unix

package cli

import (
	"io"
	"sync"
	"testing"
	"time"
)

// stalledWriter blocks its first write for longer than the output of a finished command stays open.
type stalledWriter struct{ once sync.Once }

func (w *stalledWriter) Write(p []byte) (int, error) {
	w.once.Do(func() { time.Sleep(killDelay + killDelay/4) }) //nolint:forbidigo // the delay is the injected fault
	return len(p), nil
}

func TestExec_SlowOutputDoesNotTruncateResult(t *testing.T) {
	t.Parallel()
	const size = 50000 // more than one read, and less than a pipe holds
	c := &execHandler{command: "cat", stdout: new(stalledWriter), stderr: io.Discard}
	if got, err := c.runForResult(t.Context(), make([]byte, size), nil); err != nil || len(got) != size {
		t.Errorf("got %d bytes and %v, want %d bytes", len(got), err, size)
	}
}

func TestExec_HandsBackBlobReference(t *testing.T) {
	t.Parallel()
	c := &execHandler{command: "wc -w", stderr: io.Discard}
	err := c.run(t.Context(), []byte(`{"$waybill_blob":{"sha256":"00","size":1}}`), nil, io.Discard)
	if got := describeOutcome(err); got != "handed back" {
		t.Errorf("got %s (%v), want handed back", got, err)
	}
}
