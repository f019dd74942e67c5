package config

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Document holds the explicitly set keys of a configuration, without defaults. It is a tree of
// map[string]any, []any, string, int64, float64, bool and nil.
type Document map[string]any

// ParseDocument parses a JSON object. It returns INVALID_ARGS for any other input.
func ParseDocument(data []byte) (Document, error) {
	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	var tree map[string]any
	if err := d.Decode(&tree); err != nil || d.More() {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid configuration: must be a JSON object")
	}
	plain, err := normalizeMap(tree)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid configuration: %v", err)
	}
	return plain, nil
}

// JSON returns the encoding in which the document is sent and stored.
func (d Document) JSON() json.RawMessage {
	if d == nil {
		return json.RawMessage("{}")
	}
	return mustMarshal(d)
}

// Merge returns the result of applying change to d as a JSON merge patch: objects are merged
// recursively, null removes a key, and any other value replaces the old one. If change selects a
// different kind of adapter, the previous adapter's config is dropped.
func (d Document) Merge(change Document) Document {
	base := maps.Clone(map[string]any(d))
	for _, k := range Keys() {
		if value, isSet := base[k.Name]; isSet {
			base[k.Name] = k.dropStaleConfig(value, change[k.Name])
		}
	}
	return mergeMap(base, change)
}

// dropStaleConfig returns value without the config field of each adapter or broker whose type (its
// name field) is altered by change.
func (k *Key) dropStaleConfig(value, change any) any {
	switch of, isMap := value.(map[string]any); {
	case k.Kind == Choice && k.selectedChoice(value) != k.selectedChoice(mergeValue(value, change)):
		return mergeValue(value, map[string]any{choiceConfig: nil})
	case k.Kind == Named && k.Choices != nil && isMap:
		of = maps.Clone(of)
		changes, _ := change.(map[string]any)
		for name, inner := range of {
			of[name] = k.entry().dropStaleConfig(inner, changes[name])
		}
		return of
	}
	return value
}

func mergeValue(into, change any) any {
	switch changes, isMap := change.(map[string]any); {
	case isMap:
		old, _ := into.(map[string]any)
		return mergeMap(old, changes)
	case change == nil:
		return into
	default:
		return change
	}
}

func mergeMap(old, changes map[string]any) map[string]any {
	out := make(map[string]any, len(old)+len(changes))
	maps.Copy(out, old)
	for key, value := range changes {
		if value == nil {
			delete(out, key)
			continue
		}
		out[key] = mergeValue(out[key], value)
	}
	return out
}

// HasRemoteBroker reports whether d configures a broker other than the builtin one.
func (d Document) HasRemoteBroker() bool {
	brokers, _ := d["brokers"].(map[string]any)
	return len(brokers) > 0 || IsRemote(wire.Adapter{Name: adapterKey().selectedChoice(d["adapter"])})
}

// CheckClusterStorage returns INVALID_ARGS if d keeps messages in memory, which a cluster node must not do. An
// in-memory replica also forgets its Raft log and votes, so restarting nodes could lose acknowledged writes and reset
// a stream while other nodes' services still use it.
func (d Document) CheckClusterStorage() error {
	if BuiltinOf(Check(d).Config.Adapter).InMemory() {
		return protocol.Errorf(protocol.CodeInvalidArgs, "store_method %s is not supported in a cluster: remove it, and set sync to an interval such as 2m for faster writes", StoreMemory)
	}
	return nil
}

// selectedChoice returns the variant, such as an adapter type, that the name field of value
// selects, or the default if value has no name. It returns "" for an unknown name.
func (k *Key) selectedChoice(value any) string {
	of, _ := value.(map[string]any)
	name, isText := of[choiceName].(string)
	if !isText {
		name, _ = k.Default.(string)
	}
	resolved, known := k.resolveAlias(name)
	if !known {
		return ""
	}
	return resolved
}

// normalize converts a decoded YAML or JSON value to the types that a Document allows.
func normalize(value any) (any, error) {
	switch v := value.(type) {
	case nil, string, bool, int64:
		return v, nil
	case int:
		return int64(v), nil
	case uint64:
		return nil, fmt.Errorf("number %d is too large", v)
	case float64:
		return normalizeFloat(v), nil
	case json.Number:
		if n, err := v.Int64(); err == nil {
			return n, nil
		}
		f, err := v.Float64()
		if err != nil {
			return nil, fmt.Errorf("number %s is too large", v)
		}
		return normalizeFloat(f), nil
	case map[string]any:
		return normalizeMap(v)
	case []any:
		out := make([]any, len(v))
		for i, inner := range v {
			var err error
			if out[i], err = normalize(inner); err != nil {
				return nil, err
			}
		}
		return out, nil
	case map[any]any:
		return nil, errors.New("mapping keys must be strings (put them in quotes)")
	default:
		return nil, fmt.Errorf("unsupported value %v (put strings in quotes)", v)
	}
}

func normalizeMap(m map[string]any) (map[string]any, error) {
	out := make(map[string]any, len(m))
	for key, inner := range m {
		value, err := normalize(inner)
		if err != nil && startsSecret(key) {
			return nil, fmt.Errorf("unsupported value under key %s", printableName(key, false))
		}
		if err != nil {
			return nil, err
		}
		out[key] = value
	}
	return out, nil
}

// normalizeFloat returns f as an int64 if it is exactly an integer, and unchanged otherwise.
func normalizeFloat(f float64) any {
	if f == math.Trunc(f) && math.Abs(f) < 1<<53 {
		return int64(f)
	}
	return f
}
