//go:build integration

package mixed_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// The README's pipeline runs unchanged on every durable broker. The diagnostic covers its stages after the workers have left.
func TestReadme_PipelineCountsWords(t *testing.T) {
	t.Parallel()
	args, dir := []string{"wordcount.py", "run-1"}, t.TempDir()
	for n := range 40 {
		file := filepath.Join(dir, fmt.Sprint(n, ".txt"))
		if err := os.WriteFile(file, []byte("one two three\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		args = append(args, file)
	}
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			t.Parallel()
			m := harness.Start(t, "--config", harness.WriteConfig(t, "adapter: "+k.start(t)))
			python := func(args ...string) *exec.Cmd {
				cmd := harness.PythonSDK(t, args...)
				cmd.Dir, cmd.Env = repo.Path("examples/tutorial/python"), append(cmd.Env, "WAYBILL_NATS="+m.URL)
				return cmd
			}
			var workers []*harness.Process
			for range 2 {
				workers = append(workers, harness.Program(t, "worker", python("-m", "waybill", "worker", "wordcount:app")))
			}
			const want = "120 words in 40 files, 0 skipped\n"
			run := harness.Program(t, "wordcount.py", python(args...))
			if code := run.Exit(harness.Timeout); code != 0 || !strings.Contains(run.Output(), want) {
				t.Fatalf("got exit code %d and %q, want 0 and %q", code, run.Output(), want)
			}
			for _, w := range workers {
				w.Terminate()
				w.Exit(harness.Timeout)
			}
			report := m.Run("mesh", "diagnose")
			for _, stage := range []string{"split", "count", "total"} {
				if want := "ok      wordcount." + stage; !strings.Contains(report.Stdout, want) {
					t.Errorf("got the diagnosis %+v, want a line %q", report, want)
				}
			}
		})
	}
}
