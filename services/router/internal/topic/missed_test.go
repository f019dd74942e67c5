package topic

import (
	"log/slog"
	"maps"
	"strings"
	"testing"
)

func TestMissedTracker_CountsWhileExpiredAndLogsOnce(t *testing.T) {
	var log strings.Builder
	got := map[string]uint64{}
	m := newMissedTracker(slog.New(slog.NewTextHandler(&log, nil)), func(queue string, n uint64) { got[queue] += n })
	m.recordPublish("news")
	m.add("news", "a")
	m.add("quiet", "c")
	m.recordPublish("news")
	m.add("news", "b")
	m.recordPublish("news")
	m.recordPublish("news")
	m.remove("news", "a")
	m.recordPublish("news")
	m.tick(m.nextDeadline())
	if want := map[string]uint64{"a": 3, "b": 3}; !maps.Equal(got, want) {
		t.Errorf("missed = %v, want %v", got, want)
	}
	if n := strings.Count(log.String(), "offline observer is missing messages"); n != 2 {
		t.Errorf("got %d warnings, want 2:\n%s", n, &log)
	}
}
