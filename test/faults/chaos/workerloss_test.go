//go:build integration

package chaos_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestResumedWorker_SkipsReassignedDeliveries(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	log := filepath.Join(t.TempDir(), "handled")
	args := []string{"work", "e", "q", "--type", "fifo", "--exec", "cat >>" + log}
	paused := m.Spawn(args...)
	paused.AwaitOutput(regexp.MustCompile("consuming /queue/e/q"))
	paused.Pause()
	for _, data := range []string{"1", "2", "3"} {
		harness.Publish(t, c, client.Queue("e", "q"), data, client.MessageGroup("g"))
	}
	m.Spawn(append(args, "--count", "3")...).Exit(harness.Timeout)
	paused.Resume()
	harness.Await(t, "the resumed worker's stale outcome", func() bool { return m.Counter(wire.CountSuperseded) > 0 })
	harness.Publish(t, c, client.Queue("e", "q"), "4", client.MessageGroup("g"))
	harness.Await(t, "the resumed worker to handle a new message", func() bool { return m.Counter(wire.CountAcknowledged) == 4 })
	if got, err := os.ReadFile(log); err != nil || string(got) != "1234" {
		t.Errorf("handled %q (error %v), want \"1234\"", got, err)
	}
}

func TestPoisonMessage_IsDeadLetteredAlone(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	poison := harness.Publish(t, c, client.Queue("e", "q"), "poison").MessageID
	want := []string{"a", "b", "c", "d"}
	for _, data := range want {
		harness.Publish(t, c, client.Queue("e", "q"), data)
	}
	log := filepath.Join(t.TempDir(), "handled")
	script := `data=$(cat); if [ "$data" = poison ]; then kill -9 $PPID; else sleep 1; echo "$data" >>` + log + `; fi`
	var worker *harness.Process
	harness.AwaitWithin(t, 2*harness.Timeout, "all messages to be settled", func() bool {
		if worker == nil || worker.Ended() {
			worker = m.Spawn("work", "e", "q", "--exec", script)
		}
		q := m.Queue("e", "q")
		return uint64(q.Dead)+q.Counters[wire.CountAcknowledged] == 5
	})
	if dead := m.DeadLetters(""); len(dead) != 1 || dead[0].MessageID != poison {
		t.Errorf("got %d dead letters, want only %s: %+v", len(dead), poison, dead)
	}
	handled, err := os.ReadFile(log)
	if got := slices.Compact(slices.Sorted(strings.FieldsSeq(string(handled)))); err != nil || !slices.Equal(got, want) {
		t.Errorf("handled %q (error %v), want %q", got, err, want)
	}
}
