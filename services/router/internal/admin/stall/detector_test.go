package stall

import (
	"bytes"
	"iter"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const checkInterval = DefaultThreshold / checksPerThreshold

// timeline runs a detector on the symptom of one queue, "q".
type timeline struct {
	Detector

	clock  clock.Clock
	log    bytes.Buffer
	cause  wire.StallCause // "" if the queue has no symptom
	adjust func(*Symptom)
}

func runTimeline(t *testing.T, test func(t *testing.T, l *timeline)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := &timeline{clock: clock.New(), adjust: func(*Symptom) {}}
		l.Detector = Detector{Clock: new(clock.Tick), Log: slog.New(slog.NewTextHandler(&l.log, nil)), Threshold: DefaultThreshold, Symptoms: l.symptoms}
		test(t, l)
	})
}

func (l *timeline) symptoms(int64) iter.Seq[Symptom] {
	if l.cause == "" {
		return slices.Values([]Symptom{})
	}
	s := Symptom{Queue: "q", Cause: l.cause, SeenAt: l.Clock.Now}
	l.adjust(&s)
	return slices.Values([]Symptom{s})
}

// tickAfter waits for d and then ticks once.
func (l *timeline) tickAfter(d time.Duration) {
	now := <-time.After(d)
	l.Clock.Now, l.Clock.Wall = l.clock.At(now), now.UnixNano()
	l.Tick()
}

// run ticks every second for d.
func (l *timeline) run(d time.Duration) {
	for range d / time.Second {
		l.tickAfter(time.Second)
	}
}

var logLine = regexp.MustCompile(`msg="(.*?)" queue=q cause=(\w+)`)

// logged returns and clears the log as "message: cause" pairs.
func (l *timeline) logged() string {
	var all []string
	for _, m := range logLine.FindAllStringSubmatch(l.log.String(), -1) {
		all = append(all, m[1]+": "+m[2])
	}
	l.log.Reset()
	return strings.Join(all, ", ")
}

func TestDetector_LogsStartChangeAndEndOnce(t *testing.T) {
	runTimeline(t, func(t *testing.T, l *timeline) {
		t.Helper()
		l.cause = wire.StallUnknown
		l.run(checkInterval)
		firstSeen := time.Now()
		l.run(DefaultThreshold - time.Second)
		shardtest.Equal(t, "stall before the threshold", l.Stall("q"), nil)
		shardtest.Equal(t, "count before the threshold", len(l.Counts()), 0)
		l.run(time.Second)
		shardtest.Equal(t, "log at the threshold", l.logged(), "queue is stalled: unknown")

		l.cause = wire.StallBrokerUnavailable
		l.run(time.Hour)
		shardtest.Equal(t, "log after the cause changed", l.logged(), "queue is stalled: broker_unavailable")
		shardtest.Equal(t, "stall", *l.Stall("q"), wire.QueueStall{Cause: l.cause, Since: firstSeen.UTC()})
		shardtest.Equal(t, "count", l.Counts()[l.cause], 1)

		l.cause = ""
		l.run(time.Hour)
		shardtest.Equal(t, "log after the end", l.logged(), "queue stall ended: broker_unavailable")
		shardtest.Equal(t, "queues with state", len(l.suspects), 0)
	})
}

func TestDetector_IgnoresInterruptedSymptoms(t *testing.T) {
	runTimeline(t, func(t *testing.T, l *timeline) {
		t.Helper()
		for range 10 {
			l.cause = wire.StallUnknown
			l.run(DefaultThreshold)
			l.cause = ""
			l.run(checkInterval)
		}
		shardtest.Equal(t, "log", l.logged(), "")
	})
}

func TestDetector_WaitsForLaterPollOfBroker(t *testing.T) {
	runTimeline(t, func(t *testing.T, l *timeline) {
		t.Helper()
		l.cause, l.adjust = wire.StallUnknown, func(s *Symptom) { s.SeenAt = int64(DefaultThreshold) }
		l.run(time.Hour)
		shardtest.Equal(t, "log with an old poll", l.logged(), "")
		l.adjust = func(*Symptom) {}
		l.run(checkInterval)
		shardtest.Equal(t, "log with a new poll", l.logged(), "queue is stalled: unknown")
	})
}

func TestDetector_IgnoresProcessPause(t *testing.T) {
	runTimeline(t, func(t *testing.T, l *timeline) {
		t.Helper()
		l.cause = wire.StallStorageUnavailable
		l.run(checkInterval)
		l.tickAfter(time.Hour)
		shardtest.Equal(t, "log", l.logged(), "")
	})
}

func TestDetector_RemovalsHideOnlyInconclusiveCauses(t *testing.T) {
	for cause, want := range map[wire.StallCause]string{wire.StallUnknown: "", wire.StallGroupBlocked: "queue is stalled: group_blocked"} {
		runTimeline(t, func(t *testing.T, l *timeline) {
			t.Helper()
			l.cause, l.adjust = cause, func(s *Symptom) { s.Removed = uint64(l.Clock.Now) }
			l.run(time.Hour)
			shardtest.Equal(t, "log", l.logged(), want)
		})
	}
}
