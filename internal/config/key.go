package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire/format"
)

// Kind is the type of a key's value.
type Kind int

// Kinds of keys.
const (
	Text    Kind = iota
	Number       // an integer from Min to Max
	Flag         // true or false
	Section      // a mapping with fixed Keys
	Named        // a mapping with user-defined names; each entry has Keys or is a Choice
	Choice       // a name from Choices, a config with that choice's keys, and Keys
	List         // a sequence whose entries have Keys
	Texts        // one or more non-empty strings, separated by commas in the environment; requires Set
)

// Key describes a configuration key.
type Key struct {
	Name string
	Kind Kind
	Doc  string
	// Default is the value used when the key is not set. Nil means no default.
	Default any
	// Required means that the key must be set whenever its parent is.
	Required bool
	// Feature, if set, must be enabled by the mesh's format level before the key may be stored. Every mesh
	// key that was added after format.Oldest needs one, because an older instance would ignore the key.
	Feature format.Feature
	// Secret means that the value may contain credentials. It is never printed unmasked.
	Secret bool
	// Min and Max are the inclusive bounds of a Number.
	Min, Max int64
	// Allowed lists the valid values of a Text. If it is empty, any value is valid.
	Allowed []string
	// Synonyms lists further words that Parse converts to one of Allowed.
	Synonyms []string
	// Parse converts typed text to the value that is stored. If it is nil, the Kind, Allowed and the end of the
	// Name, such as _ms or _bytes, select the parser.
	Parse func(text string) (any, error)
	// Check validates a Text value, or an entry name of a Named. Its error describes the
	// requirement.
	Check func(text string) error
	// Warn returns a warning about a valid but misleading value, or "".
	Warn func(value any) string
	// Keys are the nested keys of a Section or of each entry of a Named or List. For a Choice, they
	// are the keys other than name and config.
	Keys []Key
	// Choices maps each name of a Choice to its config keys. If set on a Named, every entry is a
	// Choice. Aliases maps alternative names to names in Choices.
	Choices map[string][]Key
	Aliases map[string]string
	// Implicit lists the entries of a Named that exist even if they are not set.
	Implicit []string
	// Set receives the value of a key that configures the reading process rather than the mesh.
	// Such keys are omitted from the Document. The value is a string, an int64, a bool or a []string.
	Set func(value any) error
}

// Names of the keys that every Choice has.
const (
	choiceName   = "name"
	choiceConfig = "config"
)

// findKey returns the key with the given name, or nil.
func findKey(keys []Key, name string) *Key {
	for i := range keys {
		if keys[i].Name == name {
			return &keys[i]
		}
	}
	return nil
}

// formatKeyNames returns the sorted, comma-separated names of keys.
func formatKeyNames(keys []Key) string {
	names := make([]string, len(keys))
	for i := range keys {
		names[i] = keys[i].Name
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}

// entry returns the Key that describes each entry of a Named or List.
func (k *Key) entry() *Key {
	e := &Key{Kind: Section, Keys: k.Keys}
	if k.Choices != nil {
		e.Kind, e.Choices, e.Aliases = Choice, k.Choices, k.Aliases
	}
	return e
}

// topLevelKeys returns the keys directly under a Choice, including name and config.
func (k *Key) topLevelKeys() []Key {
	return append([]Key{{Name: choiceConfig}, {Name: choiceName}}, k.Keys...)
}

// choices returns the valid names of a Choice, with aliases last.
func (k *Key) choices() []string {
	return append(slices.Sorted(maps.Keys(k.Choices)), slices.Sorted(maps.Keys(k.Aliases))...)
}

// resolveAlias returns the choice that name refers to and whether that choice exists.
func (k *Key) resolveAlias(name string) (string, bool) {
	if alias, is := k.Aliases[name]; is {
		name = alias
	}
	_, known := k.Choices[name]
	return name, known
}

// describeType describes the key's valid values for error messages.
func (k *Key) describeType() string {
	switch k.Kind {
	case Number:
		return fmt.Sprintf("an integer from %d to %d", k.Min, k.Max)
	case Flag:
		return "true or false"
	case Section, Choice, Named:
		return "a mapping"
	case List:
		return "a list"
	case Texts:
		return "a list of non-empty strings"
	case Text:
	}
	if len(k.Allowed) > 0 {
		return oneOf(k.Allowed)
	}
	return "a string"
}

// oneOf formats words as "a, b or c".
func oneOf(words []string) string {
	last := len(words) - 1
	if last < 1 {
		return strings.Join(words, "")
	}
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

// join appends a key's name to its parent's path.
func join(at, name string) string {
	if at == "" {
		return name
	}
	return at + "." + name
}
