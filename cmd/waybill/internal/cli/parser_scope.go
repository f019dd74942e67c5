package cli

import (
	"cmp"
	"reflect"
	"strings"

	"github.com/alecthomas/kong"
)

// onlyNamedCommand returns the option that omits all top-level commands except the one that args start with. Building
// every command takes longer than most commands run. If args start with anything else, the option omits nothing, so
// that the top-level help, the completions and the suggestions for a typo list every command.
func onlyNamedCommand(args []string) kong.Option {
	var others []string
	isNamed := false
	for field := range reflect.TypeFor[commands]().Fields() {
		if _, isCommand := field.Tag.Lookup("cmd"); !isCommand {
			continue
		}
		if len(args) > 0 && args[0] == cmp.Or(field.Tag.Get("name"), strings.ToLower(field.Name)) {
			isNamed = true
		} else {
			others = append(others, field.Name)
		}
	}
	if !isNamed {
		return kong.IgnoreFields()
	}
	// Kong also matches the fields of globals against this pattern, so none of them may have the name of a command's field.
	return kong.IgnoreFields(`^commands\.(` + strings.Join(others, "|") + `)$`)
}
