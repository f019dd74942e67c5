package up_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The JetStream store stays in the directory that the file_path setting named at the first start,
// and only one mesh can use it.
func TestStore_KeepsLocationFromFirstStart(t *testing.T) {
	data, elsewhere := t.TempDir(), t.TempDir()
	at := func(path string) config.Document {
		return config.Document{"adapter": map[string]any{"config": map[string]any{"file_path": path}}}
	}
	has := func(dir string) bool {
		_, err := os.Stat(filepath.Join(dir, "jetstream"))
		return err == nil
	}
	for _, path := range []string{"data/queue", "other", ""} {
		o := up.Options{Data: data}
		if path != "" {
			o.Seed = at(path)
		}
		m := mustStart(t, o)
		if !has(filepath.Join(data, "data", "queue")) || has(filepath.Join(data, "other")) || has(data) {
			t.Errorf("file_path %q: store is not in its original location", path)
		}
		if err := m.Stop(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	mustStart(t, up.Options{Seed: at(elsewhere)})
	_, err := up.Start(t.Context(), up.Options{Data: t.TempDir(), Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Seed: at(elsewhere)})
	if protocol.CodeOf(err) != protocol.CodeConflict || !has(elsewhere) {
		t.Errorf("second mesh on the same store: got %v, want CONFLICT", err)
	}
}
