package daemon

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestFlags_ExpandNameFromEnvironment(t *testing.T) {
	t.Setenv("HOSTNAME", "4f1c09ab77e2")
	for name, want := range map[string]string{"{env:HOSTNAME}": "4f1c09ab77e2", "router-a": "router-a", "": ""} {
		f := Flags{Name: name}
		if err := f.expandName(); err != nil || f.Name != want {
			t.Errorf("--name %q: got %q, %v; want %q", name, f.Name, err, want)
		}
	}
	t.Setenv("HOSTNAME", "")
	if err := (&Flags{Name: "{env:HOSTNAME}"}).expandName(); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("with an empty variable: got %v, want INVALID_ARGS", err)
	}
}
