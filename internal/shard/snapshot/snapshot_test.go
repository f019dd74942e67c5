package snapshot

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// newStorage returns a connection to a new NATS server. The meshes on all such servers have the same ID, like a mesh and
// its restored copy.
func newStorage(t *testing.T) *nats.Conn {
	t.Helper()
	nc := meshtest.Connect(t, meshtest.Server(t))
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	record, err := layout.Open(meshtest.Context(t), js, layout.Options{})
	if err != nil {
		t.Fatal(err)
	}
	record.ID = "mesh"
	if err := layout.Write(meshtest.Context(t), js, record); err != nil {
		t.Fatal(err)
	}
	return nc
}

func bind(t *testing.T, nc *nats.Conn, text string) string {
	t.Helper()
	bound, err := Bind(meshtest.Context(t), nc, text)
	if err != nil {
		t.Fatal(err)
	}
	return bound
}

func allowed(s Set, name string) (keys []ledger.Key) {
	for key := ledger.Key(1); key <= 12; key++ {
		if s.Allows(name, key) {
			keys = append(keys, key)
		}
	}
	return keys
}

func encode(t *testing.T, scope Scope, set Set) string {
	t.Helper()
	text, err := scope.Encode(set)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func TestSet_AllowsOnlyCountedKeysAfterMerge(t *testing.T) {
	var keys Keys
	keys.Add(2, false)
	keys.Add(4, true)
	keys.Add(7, false)
	keys.Add(8, false)
	scope := Scope{Topic: "orders"}
	nc := newStorage(t)
	text, err := scope.Merge(meshtest.Context(t), nc, []string{encode(t, scope, Set{"a": keys}), "", bind(t, nc, encode(t, scope, Set{"b": Through(3)}))})
	set, decodeErr := scope.Decode(text)
	if err != nil || decodeErr != nil {
		t.Fatal(err, decodeErr)
	}
	for name, want := range map[string][]ledger.Key{"a": {2, 3, 4, 7, 8}, "b": {1, 2, 3}, "later": nil} {
		if got := allowed(set, name); !slices.Equal(got, want) {
			t.Errorf("%s: got the keys %v, want %v", name, got, want)
		}
	}
}

func TestDecode_OnlyAbsentSnapshotAllowsEverything(t *testing.T) {
	for text, want := range map[string]int{"": 12, encode(t, Scope{}, nil): 0, encode(t, Scope{}, Set{}): 0} {
		if set, err := (Scope{}).Decode(text); err != nil || len(allowed(set, "a")) != want {
			t.Errorf("%q: got the keys %v and %v, want %d keys", text, allowed(set, "a"), err, want)
		}
	}
}

func TestCheck_RefusesWhatCannotLimitTheAction(t *testing.T) {
	scope := Scope{Queue: "/jobs/mail"}
	nc, unbound := newStorage(t), encode(t, scope, Set{})
	valid := bind(t, nc, unbound)
	for name, c := range map[string]struct {
		level    format.Level
		isDryRun bool
		text     string
		want     protocol.Code
	}{
		"plain request at the old level": {format.Oldest, false, "", ""},
		"dry run at the old level":       {format.Oldest, true, "", protocol.CodeUnsupported},
		"snapshot at the old level":      {format.Oldest, false, valid, protocol.CodeUnsupported},
		"dry run":                        {format.Newest, true, "", ""},
		"snapshot":                       {format.Newest, false, valid, ""},
		"both":                           {format.Newest, true, valid, protocol.CodeInvalidArgs},
		"truncated":                      {format.Newest, false, valid[:len(valid)-4], protocol.CodeInvalidArgs},
		"of another scope":               {format.Newest, false, bind(t, nc, encode(t, Scope{}, Set{})), protocol.CodeInvalidArgs},
		"of another storage":             {format.Newest, false, bind(t, newStorage(t), unbound), protocol.CodeInvalidArgs},
		"of no storage":                  {format.Newest, false, unbound, protocol.CodeInvalidArgs},
	} {
		gate := format.NewGate(format.Current())
		gate.Set(c.level)
		if err := scope.Check(meshtest.Context(t), nc, gate.Require, c.isDryRun, c.text); protocol.CodeOf(err) != c.want {
			t.Errorf("%s: got %v, want the code %q", name, err, c.want)
		}
	}
}

func TestEncode_RefusesOversizedSnapshot(t *testing.T) {
	if _, err := (Scope{}).Encode(Set{"a": make(Keys, maxBytes/2)}); protocol.CodeOf(err) != protocol.CodeUnsupported {
		t.Errorf("got %v, want UNSUPPORTED", err)
	}
}

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/shard/snapshot", map[string]any{"token": token[Set]{}})
}
