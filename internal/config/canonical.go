package config

import (
	"regexp"
	"slices"
	"strconv"

	"go.yaml.in/yaml/v3"

	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// canonicalize rewrites the values that a person has typed in a section, such as "30s" or "FIFO", in the form that is
// stored and that every release reads. It leaves invalid values for the checker to report.
func canonicalize(keys []Key, given map[string]any) {
	for name, value := range given {
		if k := findKey(keys, name); k != nil {
			given[name] = k.canonical(value)
		}
	}
}

func (k *Key) canonical(value any) any {
	switch v := value.(type) {
	case string:
		if parsed, err := k.parse(v); err == nil {
			return parsed
		}
	case []any:
		for i := range v {
			v[i] = k.entry().canonical(v[i])
		}
	case map[string]any:
		switch k.Kind {
		case Named:
			for name := range v {
				v[name] = k.entry().canonical(v[name])
			}
		case Choice:
			canonicalize(append(k.choiceKeys(), k.Keys...), v)
		default:
			canonicalize(k.Keys, v)
		}
	}
	return value
}

// parse returns the value that text means for the key.
func (k *Key) parse(text string) (any, error) {
	switch {
	case k.Parse != nil:
		return k.Parse(text)
	case k.Kind == Number:
		return typed.ParseNamedInt(k.Name, text)
	case k.Kind == Flag:
		return typed.ParseBool(text)
	case len(k.Allowed) > 0:
		return typed.ParseChoice(text, k.Allowed...)
	default:
		return text, nil
	}
}

// ParseSize is the Key.Parse of a Number that holds bytes, although its name does not end in _bytes.
func ParseSize(text string) (any, error) { return typed.ParseSize(text) }

// pointAsSeparator matches a number such as 1.000, which is a thousand in many countries.
var pointAsSeparator = regexp.MustCompile(`^[1-9]\d{0,2}\.\d{3}$`)

// readAsDecimal keeps YAML from reading the scalar 010 as 8, and 1.000 as 1. The latter becomes text, which the
// checker refuses as a number.
func readAsDecimal(n *yaml.Node) {
	if !slices.Contains([]string{"!!int", "!!float"}, n.ShortTag()) {
		return
	}
	if number, err := typed.ParseInt(n.Value); err == nil {
		n.Tag, n.Value = "!!int", strconv.FormatInt(number, 10)
	} else if pointAsSeparator.MatchString(n.Value) {
		n.Tag = "!!str"
	}
}
