package cli

import (
	"log/slog"
	"reflect"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// validateFlags rejects empty and negative flag values, which no flag accepts. Otherwise --topic
// "$UNSET" would select every topic instead of one.
func validateFlags(command *kong.Context) error {
	for _, p := range command.Path {
		if p.Flag == nil {
			continue
		}
		switch v := reflect.Indirect(p.Flag.Target); {
		case v.Kind() == reflect.Slice && v.Len() == 0,
			v.Kind() == reflect.String && (v.Len() == 0 || p.Flag.Tag.Type != "" && hasEmptyValue(p.Flag.Name, command.Args)):
			return protocol.Errorf(protocol.CodeInvalidArgs, "--%s is empty: provide a value or omit the flag", p.Flag.Name)
		case v.CanInt() && v.Int() < 0 && v.Type() != reflect.TypeFor[slog.Level](): // the debug level is negative
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid --%s %v: must not be negative", p.Flag.Name, v.Interface())
		}
	}
	return nil
}

// hasEmptyValue reports whether args sets flag to an empty string. It inspects the raw arguments
// because kong expands an empty path to the working directory.
func hasEmptyValue(flag string, args []string) bool {
	at := slices.IndexFunc(args, func(arg string) bool { return arg == "--"+flag || arg == "--"+flag+"=" })
	return at >= 0 && (args[at] != "--"+flag || at+1 < len(args) && args[at+1] == "")
}
