package format_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

var build = format.Build{Oldest: 2, Newest: 3, Features: []format.Requirement{{Feature: "old", Level: 2}, {Feature: "new", Level: 3}}}

func TestGate_RequiresFinalize(t *testing.T) {
	g := format.NewGate(build)
	for feature, want := range map[format.Feature]protocol.Code{"": "", "old": "", "new": protocol.CodeUnsupported, "unlisted": protocol.CodeInternal} {
		if err := g.Require(feature); protocol.CodeOf(err) != want {
			t.Errorf("%q: got %v, want code %q", feature, err, want)
		}
	}
	if err := g.Require("new"); err == nil || !strings.Contains(err.Error(), "waybill mesh upgrade finalize") {
		t.Errorf("got %v, want an error that names waybill mesh upgrade finalize", err)
	}
	g.Set(3)
	if err := g.Require("new"); err != nil {
		t.Errorf("at level 3: got %v, want no error", err)
	}
}

func TestBuild_ChecksRange(t *testing.T) {
	for level, want := range map[format.Level]protocol.Code{1: protocol.CodeUnsupported, 2: "", 3: "", 4: protocol.CodeUnsupported} {
		if err := build.Check("the mesh", level); protocol.CodeOf(err) != want {
			t.Errorf("level %d: got %v, want code %q", level, err, want)
		}
	}
}

func TestCurrent_HasValidTable(t *testing.T) {
	b := format.Current()
	const firstReleased = 6
	if b.Oldest != firstReleased {
		t.Errorf("got the oldest level %d, want %d, because every release opens the data of all earlier ones", b.Oldest, firstReleased)
	}
	seen := map[format.Feature]bool{"": true}
	for _, r := range b.Features {
		if seen[r.Feature] || r.Summary == "" || r.Level <= b.Oldest || r.Level > b.Newest {
			t.Errorf("got %+v, want a unique name, a summary and a level from %d to %d", r, b.Oldest+1, b.Newest)
		}
		seen[r.Feature] = true
	}
}

func TestCurrent_RefusesOlderDataWithInstructions(t *testing.T) {
	for level := format.First; level < format.Oldest; level++ {
		err := format.Current().Check("the data", level)
		if protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), "at least level 6") || !strings.Contains(err.Error(), "restore a backup") {
			t.Errorf("level %d: got %v, want UNSUPPORTED with the oldest level and the advice to restore a backup", level, err)
		}
	}
}
