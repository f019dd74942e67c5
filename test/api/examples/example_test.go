//go:build integration

// Package examples runs the godoc examples of the Go SDK against a real mesh.
package examples

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"testing"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

func TestSDKExamples_PrintDocumentedOutput(t *testing.T) {
	dir := repo.Path("pkg/client")
	source, err := os.ReadFile(dir + "/example_test.go")
	if err != nil {
		t.Fatal(err)
	}
	mesh, err := up.Start(t.Context(), up.Options{Data: t.TempDir(), Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := mesh.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	run := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-v", "-timeout=3m", "-run=^Example", ".", "-mesh="+mesh.NATS())
	run.Dir = dir
	out, err := run.CombinedOutput()
	got, want := bytes.Count(out, []byte("--- PASS: Example")), bytes.Count(source, []byte("\nfunc Example"))
	if err != nil || got != want {
		t.Errorf("got %d passing examples and error %v, want %d:\n%s", got, err, want, out)
	}
}
