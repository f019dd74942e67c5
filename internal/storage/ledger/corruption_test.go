package ledger_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

// blocks returns the paths of the stream's block files in order.
func blocks(t *testing.T, dir string) []string {
	t.Helper()
	var list []string
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".blk") {
			list = append(list, path)
		}
		return err
	})
	if err != nil || len(list) == 0 {
		t.Fatalf("no block files: %v", err)
	}
	return list
}

// corruptFile rewrites the file at path with f.
func corruptFile(t *testing.T, path string, f func([]byte) []byte) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, f(b), 0o600); err != nil {
		t.Fatal(err)
	}
}

func sums(t *testing.T, dir string) string {
	t.Helper()
	var b strings.Builder
	for _, path := range blocks(t, dir) {
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&b, "%s %x\n", path, sha256.Sum256(data))
	}
	return b.String()
}

// TestOpen_ReportsCorruption corrupts the files of a stopped server. Open must return a
// CorruptionError without modifying the files, and must succeed with AcceptLoss.
func TestOpen_ReportsCorruption(t *testing.T) {
	flip := func(body string) func([]byte) []byte {
		return func(b []byte) []byte {
			i := bytes.Index(b, []byte(body))
			if i < 0 {
				t.Fatalf("%q is not in the file", body)
			}
			b[i] ^= 0x40
			return b
		}
	}
	cases := map[string]struct {
		change func([]byte) []byte
		lost   int
	}{
		"byte flipped in a middle frame":  {flip("q 2"), 1},
		"byte flipped in the last frame":  {flip("q 4"), 1},
		"byte flipped in the first frame": {flip("q 0"), 1},
		"end of the file truncated":       {func(b []byte) []byte { return b[:len(b)-20] }, 1},
		"middle of the file zeroed":       {func(b []byte) []byte { clear(b[len(b)/2 : len(b)/2+40]); return b }, 1},
		"half of the file truncated":      {func(b []byte) []byte { return b[:len(b)/2] }, 3},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := jslogtest.RunServer(t, dir)
			nc := jslogtest.Connect(t, s.ClientURL())
			jslogtest.MakeStream(t, nc)
			l := openLedger(t, nc, "test-00")
			for i := range 5 {
				l.do(func(led *ledger.Ledger) {
					_ = led.Accept(newMessage(fmt.Sprint("q ", i)), []message.Meta{{Queue: "q"}}, nil, nil)
				})
				l.until(t, "a publish", func() bool { return l.commits(ledger.KindAccept) == i+1 })
			}
			l.stop()
			nc.Close()
			jslogtest.StopServer(s)
			corruptFile(t, blocks(t, dir)[0], c.change)

			nc = jslogtest.Connect(t, jslogtest.RunServer(t, dir).ClientURL())
			before := sums(t, dir)
			_, err := tryOpen(t, nc, "test-00")
			t.Logf("%v", err)
			var d *ledger.CorruptionError
			if !errors.As(err, &d) || d.Ledger != "test-00" {
				t.Fatalf("Open returned %v, want a CorruptionError for test-00", err)
			}
			if after := sums(t, dir); after != before {
				t.Errorf("Open modified the files: before\n%s\nafter\n%s", before, after)
			}
			l = openLedger(t, nc, "test-00", func(o *ledger.Options) { o.AcceptLoss = true })
			l.do(func(led *ledger.Ledger) {
				if n, _ := led.Live(); int(n) != 5-c.lost {
					t.Errorf("got %d live messages, want %d", n, 5-c.lost)
				}
			})
			l.publish(1, "q")
			l.stop()
			checkReopens(t, nc, 6-c.lost)
		})
	}
}

// checkReopens verifies that a ledger that was opened once with Options.AcceptLoss, which skips
// corrupt records, now opens without that option.
func checkReopens(t *testing.T, nc *nats.Conn, live int) {
	t.Helper()
	l, err := tryOpen(t, nc, "test-00")
	if err != nil {
		t.Fatalf("reopening without AcceptLoss failed: %v", err)
	}
	l.do(func(led *ledger.Ledger) {
		if n, _ := led.Live(); int(n) < live {
			t.Errorf("got %d live messages, want at least %d", n, live)
		}
	})
	l.stop()
}

func TestOpen_ReportsPurgedFrames(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	jslogtest.MakeStream(t, nc)
	l := openLedger(t, nc, "test-00")
	for range 4 {
		l.publish(1, "q")
	}
	l.stop()
	if err := jslog.Purge(t.Context(), nc, jslogtest.StreamName, 3); err != nil {
		t.Fatal(err)
	}
	_, err := tryOpen(t, nc, "test-00")
	if _, ok := errors.AsType[*ledger.CorruptionError](err); !ok {
		t.Errorf("got %v, want a CorruptionError", err)
	}
}
