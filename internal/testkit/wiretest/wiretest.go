// Package wiretest checks JSON types that versions of Waybill exchange or store against fixtures, so that
// renaming or removing a field fails a test.
//
// The fixtures are in pkg/protocol/testdata/wire, one document per file. A file that is part of the
// baseline release must never be changed or removed.
//   - <name>.json and <name>.<n>.json have every field that existed when they were written.
//   - <name>.minimal.json has the fewest fields that a client may send.
//   - <name>.future.json has fields and values that this version does not know.
package wiretest

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

var newFixtures = flag.Bool("wire.new", false, "write a fixture for each type that has fields missing from its fixtures")

// Check checks the fixtures in a subdirectory of pkg/protocol/testdata/wire. Documents maps each fixture
// name to a value of its type. Every fixture must survive decoding and encoding without loss, and every
// field must be in a fixture. With the flag -wire.new, Check writes the fixtures that are missing.
func Check(t *testing.T, subdirectory string, documents map[string]any) {
	t.Helper()
	dir := filepath.Join(root(t), subdirectory)
	for name, document := range documents {
		t.Run(name, func(t *testing.T) { checkType(t, filepath.Join(dir, name), reflect.TypeOf(document)) })
	}
	files, err := os.ReadDir(dir)
	must(t, err)
	for _, file := range files {
		if name, _, _ := strings.Cut(file.Name(), "."); documents[name] == nil {
			t.Errorf("fixture %s has no type; released types must remain decodable", file.Name())
		}
	}
}

// root returns the directory of all fixtures.
func root(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	must(t, err)
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		fixtures := filepath.Join(dir, "pkg", "protocol", "testdata", "wire")
		if _, err := os.Stat(fixtures); err == nil {
			return fixtures
		}
	}
	t.Fatal("failed to find pkg/protocol/testdata/wire: run this test in a Waybill checkout")
	return ""
}

// checkType checks the fixtures of one type, whose paths begin with prefix.
func checkType(t *testing.T, prefix string, document reflect.Type) {
	t.Helper()
	value := reflect.New(document).Elem()
	fill(value, "")
	complete := encode(t, value.Interface())
	missing := fieldPaths("", decodeGeneric(t, complete))
	files, err := filepath.Glob(prefix + ".*")
	must(t, err)
	for _, file := range files {
		wire, err := os.ReadFile(file)
		must(t, err)
		first := decode(t, document, wire)
		again := encode(t, first)
		if second := decode(t, document, again); !reflect.DeepEqual(first, second) {
			t.Errorf("%s: got %+v after a round trip, want %+v", filepath.Base(file), second, first)
		}
		if strings.HasSuffix(file, ".future.json") {
			continue
		}
		requireSubset(t, filepath.Base(file)+": ", decodeGeneric(t, wire), decodeGeneric(t, again))
		for field := range fieldPaths("", decodeGeneric(t, wire)) {
			delete(missing, field)
		}
	}
	switch {
	case len(missing) == 0 && len(files) > 0:
	case *newFixtures:
		writeFixture(t, prefix, complete)
	default:
		t.Errorf("no fixture has the fields %v: run this package's tests with -run TestFixtures -wire.new and commit the result", slices.Sorted(maps.Keys(missing)))
	}
}

func writeFixture(t *testing.T, prefix string, wire []byte) {
	t.Helper()
	pretty, err := json.MarshalIndent(json.RawMessage(wire), "", "  ")
	must(t, err)
	must(t, os.MkdirAll(filepath.Dir(prefix), 0o750))
	path := prefix + ".json"
	for n := 2; ; n++ {
		if _, err := os.Stat(path); err != nil {
			break
		}
		path = fmt.Sprintf("%s.%d.json", prefix, n)
	}
	must(t, os.WriteFile(path, append(pretty, '\n'), 0o600))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func decode(t *testing.T, document reflect.Type, wire []byte) any {
	t.Helper()
	value := reflect.New(document)
	if err := json.Unmarshal(wire, value.Interface()); err != nil {
		t.Fatalf("failed to decode %s: %v\n%s", document, err, wire)
	}
	return value.Elem().Interface()
}

func encode(t *testing.T, document any) []byte {
	t.Helper()
	wire, err := json.Marshal(document)
	if err != nil {
		t.Fatal(err)
	}
	return wire
}

func decodeGeneric(t *testing.T, wire []byte) any {
	t.Helper()
	decoder := json.NewDecoder(strings.NewReader(string(wire)))
	decoder.UseNumber() // preserves 64-bit integers
	var value any
	if err := decoder.Decode(&value); err != nil {
		t.Fatal(err)
	}
	return value
}

// requireSubset fails the test unless got contains every field and value of want.
func requireSubset(t *testing.T, at string, want, got any) {
	t.Helper()
	switch want := want.(type) {
	case map[string]any:
		object, ok := got.(map[string]any)
		if !ok {
			t.Errorf("%s: got %v, want an object", at, got)
		}
		for key, value := range want {
			if _, there := object[key]; !there {
				t.Errorf("%s.%s is lost", at, key)
				continue
			}
			requireSubset(t, at+"."+key, value, object[key])
		}
	case []any:
		array, ok := got.([]any)
		if !ok || len(array) != len(want) {
			t.Errorf("%s: want %v, got %v", at, want, got)
			return
		}
		for i := range want {
			requireSubset(t, fmt.Sprintf("%s[%d]", at, i), want[i], array[i])
		}
	default:
		if want != got {
			t.Errorf("%s: want %v, got %v", at, want, got)
		}
	}
}

// fieldPaths returns the paths of all fields in a document, excluding the keys of header, counter
// and gauge maps.
func fieldPaths(at string, value any) map[string]bool {
	found := map[string]bool{}
	switch value := value.(type) {
	case map[string]any:
		for key, inner := range value {
			found[at+"."+key] = true
			if key == "headers" || key == "counters" || key == "gauges" {
				continue
			}
			for field := range fieldPaths(at+"."+key, inner) {
				found[field] = true
			}
		}
	case []any:
		for _, inner := range value {
			for field := range fieldPaths(at, inner) {
				found[field] = true
			}
		}
	}
	return found
}

// samples holds realistic values by field name.
var samples = map[string]string{
	"code": "NOT_FOUND", "deliver": "wb.v1.deliver.local.s7Hq2Vd0Kc5mWz1XbN9fRt", "durability": "fsync", "broker": "builtin",
	"execution": "019ce6d0-7b1c-7000-8000-0123456789ab", "headers": "x-tenant", "counters": "published", "gauges": "queues",
	"message_id": "019ce6d1-0000-7abc-8def-0123456789ab", "name": "web-scraper:019ce6d0", "outcome": "failed", "outcomes": "acknowledged", "kind": "observe", "topic": "orders.created", "observer_id": "billing-1", "group": "billing",
	"queue": "/queue/019ce6d0-7b1c-7000-8000-0123456789ab/scraping.tasks", "reason": "failed", "route": "scraping.tasks",
	"stream": "WAYBILL_builtin", "action": "retry_at", "actions": "dead_letter", "user": "local", "shard": "router-03", "service": "router",
}

// fill sets every exported field of value to a non-zero value.
func fill(value reflect.Value, name string) {
	sample := samples[name]
	if sample == "" {
		sample = name
	}
	switch {
	case value.Type() == reflect.TypeFor[time.Time]():
		value.Set(reflect.ValueOf(time.Date(2026, 3, 4, 5, 6, 7, 891_000_000, time.UTC)))
	case value.Type() == reflect.TypeFor[json.RawMessage]():
		value.SetBytes([]byte("{}"))
	case value.Type() == reflect.TypeFor[[]byte]():
		value.SetBytes([]byte{0, 'a', 0xff})
	case value.Kind() == reflect.Struct:
		for i := range value.NumField() {
			if tag, _, _ := strings.Cut(value.Type().Field(i).Tag.Get("json"), ","); value.Field(i).CanSet() {
				fill(value.Field(i), tag)
			}
		}
	case value.Kind() == reflect.Pointer:
		value.Set(reflect.New(value.Type().Elem()))
		fill(value.Elem(), name)
	case value.Kind() == reflect.Slice:
		value.Set(reflect.MakeSlice(value.Type(), 1, 1))
		fill(value.Index(0), name)
	case value.Kind() == reflect.Array:
		fill(value.Index(0), name)
	case value.Kind() == reflect.Map:
		value.Set(reflect.MakeMap(value.Type()))
		inner := reflect.New(value.Type().Elem()).Elem()
		fill(inner, "value")
		key := reflect.New(value.Type().Key()).Elem()
		fill(key, name)
		value.SetMapIndex(key, inner)
	case value.Kind() == reflect.Interface:
		value.Set(reflect.ValueOf(name))
	case value.Kind() == reflect.String:
		value.SetString(sample)
	case value.Kind() == reflect.Bool:
		value.SetBool(true)
	case value.CanInt():
		value.SetInt(int64(len(name)))
	case value.CanUint():
		value.SetUint(uint64(len(name)))
	case value.CanFloat():
		value.SetFloat(float64(len(name)) + 0.5)
	default:
		panic("unsupported field type: " + value.Type().String())
	}
}
