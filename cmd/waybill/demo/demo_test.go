package demo_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/demo"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
)

func TestDemo_AddsUpWorkersWithSeparateDirectories(t *testing.T) {
	tree, store, files := t.TempDir(), t.TempDir(), fstest.MapFS{}
	for i := range 40 { // this name selects no simulated failure
		files[fmt.Sprint(i, "/one/a.go")] = &fstest.MapFile{Data: []byte("package p\nfunc a() {}\nfunc b() {}\nfunc c() {}\n")}
	}
	if err := os.CopyFS(tree, files); err != nil {
		t.Fatal(err)
	}
	mesh, err := up.Start(t.Context(), up.Options{Data: t.TempDir(), Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Shards: 2, Sync: up.Sync(time.Hour), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer mesh.Stop(context.Background())
	run, err := demo.Start(t.Context(), demo.Options{NATS: mesh.NATS(), Trees: []string{tree}, Store: store, Logger: slog.Default()})
	if err != nil {
		t.Fatal(err)
	}
	defer run.Close(context.Background())
	e := run.Executions()[0]
	if err := errors.Join(e.Wait(t.Context()), e.Count(t.Context())); err != nil || e.Got.Functions != 120 || !e.Agrees() {
		t.Errorf("got %+v and %v, want 120 functions and %+v", e.Got, err, e.Want)
	}
	for _, worker := range []string{"worker-1", "worker-2"} {
		if stored, err := os.ReadDir(filepath.Join(store, worker)); len(stored) == 0 || len(stored) == len(files) {
			t.Errorf("got %d files of %s and %v, want some but not all", len(stored), worker, err)
		}
	}
}
