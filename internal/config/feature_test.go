package config

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestRequireFeatures_RefusesNewKeyUntilFinalized(t *testing.T) {
	keys := []Key{{Name: "limits", Kind: Section, Keys: []Key{{Name: "rate", Kind: Number, Max: 9, Default: int64(1), Feature: "rates"}}}}
	gate := format.NewGate(format.Build{Oldest: 1, Newest: 2, Features: []format.Requirement{{Feature: "rates", Level: 2}}})
	unset, set := checkAgainst(keys, Document{}), checkAgainst(keys, Document{"limits": map[string]any{"rate": int64(5)}})
	if err := unset.RequireFeatures(gate, unset); err != nil {
		t.Errorf("default value: got %v, want no error", err)
	}
	err := set.RequireFeatures(gate, unset)
	if protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), "limits.rate") || !strings.Contains(err.Error(), "waybill mesh upgrade finalize") {
		t.Errorf("at level 1: got %v, want UNSUPPORTED with the key and the command", err)
	}
	if err := set.RequireFeatures(gate, set); err != nil {
		t.Errorf("key that is already stored: got %v, want no error", err)
	}
	gate.Set(2)
	if err := set.RequireFeatures(gate, unset); err != nil {
		t.Errorf("at level 2: got %v, want no error", err)
	}
}
