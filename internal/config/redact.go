package config

import (
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// passwordKey is not a key of any adapter, but a document from another version may contain it.
const passwordKey = "password"

// secretKeys returns the names of the keys whose values may contain a secret.
var secretKeys = sync.OnceValue(func() []string {
	names := []string{passwordKey}
	for _, kind := range adapters() {
		for i := range kind.keys {
			if kind.keys[i].Secret {
				names = append(names, kind.keys[i].Name)
			}
		}
	}
	return names
})

// isSecret reports whether the key name, under the path at, may contain a secret. It matches the
// name of a secret key, such as url, at any path, in case the key was misplaced. A broker or queue
// that happens to have such a name does not match.
func isSecret(at, name string) bool {
	return at != "brokers" && !strings.HasPrefix(at, "queue_configs") && slices.Contains(secretKeys(), name)
}

// Redacted returns a JSON value with its secrets masked. A URL keeps its user, host and path. Any
// other value of a secret key is masked entirely.
func Redacted(data json.RawMessage) json.RawMessage { return redactJSON("", data) }

// RedactStored masks the secrets in stored. It replaces the map and slice that it changes, so the
// originals can be shared.
func RedactStored(stored *wire.StoredConfig) {
	stored.Config.Adapter.Config = Redacted(stored.Config.Adapter.Config)
	stored.Config.Brokers = maps.Clone(stored.Config.Brokers)
	for name, b := range stored.Config.Brokers {
		b.Config = Redacted(b.Config)
		stored.Config.Brokers[name] = b
	}
	stored.Placement.Brokers = slices.Clone(stored.Placement.Brokers)
	for i := range stored.Placement.Brokers {
		b := &stored.Placement.Brokers[i]
		b.Adapter.Config = Redacted(b.Adapter.Config)
	}
	stored.Set = Redacted(stored.Set)
}

// redactJSON masks the secrets in the value of the key at.
func redactJSON(at string, data json.RawMessage) json.RawMessage {
	var value any
	if json.Unmarshal(data, &value) != nil || value == nil {
		return data
	}
	return mustMarshal(redactValue(at, value))
}

// RedactDifference masks the secrets in d. If d is nested in the value of a secret key, its path is
// cut off at that key.
func RedactDifference(d *wire.ConfigDifference) {
	var masked json.RawMessage
	if key, isNested := enclosingSecret(d.Key); isNested {
		d.Key, masked = key, mustMarshal(redact.Mask)
	}
	for _, value := range []*json.RawMessage{&d.Before, &d.After} {
		if *value != nil && masked != nil {
			*value = masked
		}
		*value = redactJSON(d.Key, *value)
	}
}

// enclosingSecret returns the outermost secret key among the ancestors of the key at.
func enclosingSecret(at string) (key string, found bool) {
	names := strings.Split(at, ".")
	for _, name := range names[:len(names)-1] {
		if isSecret(key, name) {
			return join(key, name), true
		}
		key = join(key, name)
	}
	return "", false
}

// redactValue masks the secrets in the value of the key at. It modifies maps and slices in place.
func redactValue(at string, value any) any {
	dot := strings.LastIndexByte(at, '.')
	name := at[dot+1:]
	text, _ := value.(string)
	switch {
	case strings.Contains(text, "://") && name != passwordKey:
		return redact.URL(text)
	case isSecret(at[:max(dot, 0)], name):
		return redact.Mask
	}
	switch v := value.(type) {
	case map[string]any:
		for key, inner := range v {
			v[key] = redactValue(join(at, key), inner)
		}
	case []any:
		for i, inner := range v {
			v[i] = redactValue(at, inner)
		}
	}
	return value
}

// plainName matches the start of a name up to the first character that no key contains.
var plainName = regexp.MustCompile(`^[\w.-]*`)

// printableName returns the name of an invalid key for an error message, with any secret masked. In
// a YAML flow mapping, a missing space after a colon or a comma in an unquoted URL turns part of a
// secret into a key without a value. The caller sets isFragment if name may be such a key.
func printableName(name string, isFragment bool) string {
	start := plainName.FindString(name)
	switch {
	case start != name && slices.Contains(secretKeys(), start):
		return start + ":" + redact.Mask
	case isFragment, strings.Contains(name, "@"):
		return redact.Mask
	}
	return name
}

// startsSecret reports whether name is a secret key, with or without a value joined to it.
func startsSecret(name string) bool {
	return slices.Contains(secretKeys(), plainName.FindString(name))
}
