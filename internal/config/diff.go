package config

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
)

// Diff returns the differences between two documents, sorted by key. An unset key has a nil value.
func Diff(before, after Document) []wire.ConfigDifference {
	return diffValues("", map[string]any(before), map[string]any(after))
}

func diffValues(at string, before, after any) []wire.ConfigDifference {
	was, wasMap := before.(map[string]any)
	is, isMap := after.(map[string]any)
	if !wasMap && !isMap || before != nil && !wasMap || after != nil && !isMap {
		if reflect.DeepEqual(before, after) {
			return nil
		}
		return []wire.ConfigDifference{{Key: at, Before: mustMarshal(before), After: mustMarshal(after)}}
	}
	if at != "" && len(was) == 0 && len(is) == 0 && wasMap != isMap { // an empty entry was added or removed
		return []wire.ConfigDifference{{Key: at, Before: mustMarshal(before), After: mustMarshal(after)}}
	}
	var all []wire.ConfigDifference
	names := map[string]any{}
	maps.Copy(names, was)
	maps.Copy(names, is)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		all = append(all, diffValues(join(at, name), was[name], is[name])...)
	}
	return all
}

func mustMarshal(value any) json.RawMessage {
	if value == nil {
		return nil
	}
	data, err := json.Marshal(value)
	if err != nil { // a document holds only encodable values
		panic(err)
	}
	return data
}

// Overlap reports whether a and b change the same key, or a key and one nested in it.
func Overlap(a, b []wire.ConfigDifference) bool {
	return slices.ContainsFunc(a, func(x wire.ConfigDifference) bool {
		return slices.ContainsFunc(b, func(y wire.ConfigDifference) bool {
			return x.Key == y.Key || strings.HasPrefix(x.Key, y.Key+".") || strings.HasPrefix(y.Key, x.Key+".")
		})
	})
}
