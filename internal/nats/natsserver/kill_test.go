package natsserver_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/internal/nats/natsserver"
)

// childDir is the environment variable that makes the test binary run a server in the given
// directory. The child publishes messages and prints each acknowledged sequence until it is killed.
const childDir = "WAYBILL_TEST_CHILD_DIR"

func TestMain(m *testing.M) {
	if dir := os.Getenv(childDir); dir != "" {
		fmt.Fprintln(os.Stderr, runChild(dir, os.Stdout))
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

func runChild(dir string, acked io.Writer) error {
	ctx := context.Background()
	s, err := natsserver.Start(ctx, natsserver.Options{DataDir: dir, Port: -1})
	if err != nil {
		return err
	}
	nc, err := nats.Connect(s.URL())
	if err != nil {
		return err
	}
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	if _, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: "WAYBILL_S", Subjects: []string{"s"}}); err != nil {
		return err
	}
	for i := 0; ; i++ {
		ack, err := js.Publish(ctx, "s", bytes.Repeat([]byte{byte(i)}, i*997%300_000))
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintln(acked, ack.Sequence); err != nil {
			return err
		}
	}
}

func TestServer_AckedMessagesSurviveKill(t *testing.T) {
	dir := t.TempDir()
	for round := range 5 {
		last := killAfter(t, dir, 20+17*round)
		s := mustStart(t, dir)
		stream, err := mustConnect(t, s).Stream(t.Context(), "WAYBILL_S")
		if err != nil {
			t.Fatal(err)
		}
		if got := stream.CachedInfo().State.LastSeq; got < last {
			t.Errorf("got last sequence %d, want at least the acknowledged %d", got, last)
		}
		mustStop(t, s)
	}
}

// killAfter runs a child process, kills it after n acknowledgments, and returns the last
// acknowledged sequence.
func killAfter(t *testing.T, dir string, n int) (last uint64) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), self)
	cmd.Env = append(os.Environ(), childDir+"="+dir)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewScanner(out)
	for i := 0; lines.Scan(); i++ {
		acked, err := strconv.ParseUint(lines.Text(), 10, 64)
		if err != nil {
			break // the kill truncated this line
		}
		last = acked
		if i == n {
			if err := cmd.Process.Kill(); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := cmd.Wait(); err == nil {
		t.Fatal("the child exited before it was killed")
	}
	return last
}
