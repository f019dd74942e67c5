package config

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// EnvVar returns the name of the environment variable that sets a key: WAYBILL_ followed by the
// key's path in upper case.
func EnvVar(key string) string {
	return "WAYBILL_" + strings.ToUpper(strings.ReplaceAll(key, ".", "_"))
}

// ReadEnv reads the mesh's keys and extraKeys from the environment. For an invalid value it returns
// INVALID_ARGS with the variable's name and the allowed values.
func ReadEnv(lookup func(string) (string, bool), extraKeys []Key) (Document, error) {
	e := &envReader{lookup: lookup, variables: map[string]string{}}
	given := e.section(append(Keys(), extraKeys...), "")
	c := &checker{applySetters: true, skipDefaults: true}
	set := Document(c.section(append(Keys(), extraKeys...), "", given))
	if e.err == nil && len(c.problems) > 0 {
		p := c.problems[0]
		e.err = protocol.Errorf(protocol.CodeInvalidArgs, "environment variable %s, %s", e.variables[p.Key], p)
	}
	return set, e.err
}

type envReader struct {
	lookup    func(string) (string, bool)
	variables map[string]string // variable names by key path
	err       error
}

func (e *envReader) section(keys []Key, at string) map[string]any {
	given := map[string]any{}
	for i := range keys {
		if value := e.value(&keys[i], join(at, keys[i].Name)); value != nil {
			given[keys[i].Name] = value
		}
	}
	return given
}

func (e *envReader) value(k *Key, at string) any {
	switch k.Kind {
	case Section:
		return orNil(e.section(k.Keys, at))
	case Choice:
		return orNil(e.section(k.choiceKeys(), at))
	case Named, List:
		return nil
	default:
		return e.scalar(k, at)
	}
}

// choiceKeys returns the keys of a setting with variants, such as adapter: name, and under config
// the union of all variants' keys.
func (k *Key) choiceKeys() []Key {
	var all []Key
	for _, name := range slices.Sorted(maps.Keys(k.Choices)) {
		for _, inner := range k.Choices[name] {
			if findKey(all, inner.Name) == nil {
				all = append(all, inner)
			}
		}
	}
	return []Key{{Name: choiceName, Allowed: k.choices()}, {Name: choiceConfig, Kind: Section, Keys: all}}
}

func orNil(given map[string]any) any {
	if len(given) == 0 {
		return nil
	}
	return given
}

// scalar returns the parsed value of a key's environment variable. It returns nil if the variable
// is unset or contains a control character, and records the first such error.
func (e *envReader) scalar(k *Key, at string) any {
	name := EnvVar(at)
	text, isSet := e.lookup(name)
	if !isSet {
		return nil
	}
	e.variables[at] = name
	if err := typed.CheckLine(text); err != nil {
		e.err = cmp.Or[error](e.err, protocol.Errorf(protocol.CodeInvalidArgs, "invalid environment variable %s: %v", name, err))
		return nil
	}
	if k.Kind != Texts {
		return k.canonical(text)
	}
	items := []any{}
	for _, item := range strings.FieldsFunc(text, func(r rune) bool { return r == ',' }) {
		items = append(items, strings.TrimSpace(item))
	}
	return items
}
