// Package wiretest checks JSON types that versions of Waybill exchange or store against fixtures, so that
// renaming or removing a field fails a test.
//
// The directory testdata has one file for each release, with one [Fixture] per line. Those files are never changed or
// deleted. The file unreleased.jsonl covers every field of the working tree, and `make baseline` copies it.
package wiretest

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

var newFixtures = flag.Bool("wire.new", false, "write a fixture for each type that has fields missing from its fixtures")

// Retired takes the place of a document in Check if its type has dropped top-level fields of a release. That is
// compatible only if the release works without them, and if no stored data has them.
type Retired struct {
	Document any
	Fields   []string
}

// Check checks the fixtures of a group, such as "v1". Documents maps each name in the group to a value of its type.
// Every fixture must survive decoding and encoding without loss, and every field must be in an unreleased fixture.
// With the flag -wire.new, Check adds the fixtures that are missing.
func Check(t *testing.T, group string, documents map[string]any) {
	t.Helper()
	fixtures := Load(t)
	for name, document := range documents {
		typeName := path.Join(group, name)
		retired, isRetired := document.(Retired)
		if isRetired {
			document = retired.Document
		}
		t.Run(name, func(t *testing.T) {
			checkType(t, typeName, reflect.TypeOf(document), fixtures[typeName], retired.Fields)
		})
	}
	for typeName := range fixtures {
		if path.Dir(typeName) == group && documents[path.Base(typeName)] == nil {
			t.Errorf("fixture %s has no type; released types must remain decodable", typeName)
		}
	}
}

func checkType(t *testing.T, typeName string, document reflect.Type, fixtures []Fixture, retired []string) {
	t.Helper()
	value := reflect.New(document).Elem()
	fill(value, "")
	complete := encode(t, value.Interface())
	missing, hasUnreleased := fieldPaths("", decodeGeneric(t, complete)), false
	for _, f := range fixtures {
		first := decode(t, document, f.Document)
		again := encode(t, first)
		if second := decode(t, document, again); !reflect.DeepEqual(first, second) {
			t.Errorf("%s: got %+v after a round trip, want %+v", f.Release, second, first)
		}
		if f.Variant == "future" {
			continue
		}
		want := decodeGeneric(t, f.Document)
		if object, isObject := want.(map[string]any); isObject {
			maps.DeleteFunc(object, func(field string, _ any) bool { return slices.Contains(retired, field) })
		}
		requireSubset(t, f.Release+": ", want, decodeGeneric(t, again))
		if f.Release == Unreleased {
			hasUnreleased = true
			for field := range fieldPaths("", want) {
				delete(missing, field)
			}
		}
	}
	switch {
	case len(missing) == 0 && hasUnreleased:
	case *newFixtures:
		add(t, Fixture{Type: typeName, Document: complete})
	default:
		t.Errorf("no fixture has the fields %v: run this package's tests with -run TestFixtures -wire.new and commit the result", slices.Sorted(maps.Keys(missing)))
	}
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
