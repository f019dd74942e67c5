//go:build integration

package polyglot_test

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// A worker remembers epochs and outcomes. Neither may apply to a mesh that has returned to an earlier state.
func TestWorker_SurvivesRestoreAndShortenedLog(t *testing.T) {
	t.Parallel()
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := harness.Start(t, "--shards", "1")
		c, d := m.Connect(), l.start(t, m.URL, nil)
		d.work(l.name, "jobs", quickRetries)
		handle := func(history string) {
			for i := range 10 {
				name := history + strconv.Itoa(i)
				publish(t, c, client.Queue(l.name, "jobs"), instruction{Do: "ok", Name: name})
				d.awaitEnd(name, 1)
			}
		}
		run := func(args ...string) {
			if r := m.Run(args...); r.Code != 0 {
				t.Fatalf("%q: %+v", args, r)
			}
		}
		restart := func(whileStopped func() error) {
			m.Kill()
			if err := whileStopped(); err != nil {
				t.Fatal(err)
			}
			m.Restart()
		}
		backup, synced := filepath.Join(t.TempDir(), "backup"), t.TempDir()
		run("backup", backup)
		restart(func() error { return os.CopyFS(synced, os.DirFS(m.Data)) })
		handle("lost")
		restart(func() error { return errors.Join(os.RemoveAll(m.Data), os.CopyFS(m.Data, os.DirFS(synced))) })
		handle("shortened")
		for range 3 {
			restart(func() error { return nil })
		}
		handle("later")
		m.Data = t.TempDir()
		run("restore", backup, "--data", m.Data, "--resume")
		restart(func() error { return nil })
		handle("restored")
	})
}
