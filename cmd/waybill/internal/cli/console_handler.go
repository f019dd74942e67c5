package cli

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
)

// consoleHandler prints the SDK's warnings and errors to stderr as plain lines.
type consoleHandler struct {
	a     *app
	attrs []slog.Attr
}

// Enabled reports whether level is a warning or higher.
func (consoleHandler) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn
}

// Handle prints the record's message and attributes on one line. The text of a router's or registry's warning
// directly follows the message.
func (p consoleHandler) Handle(_ context.Context, r slog.Record) error {
	if r.Message == "handler failed" { // the commands report the outcome of each delivery themselves
		return nil
	}
	var details strings.Builder
	add := func(x slog.Attr) bool {
		if x.Key == "warning" {
			r.Message += ": " + printable(x.Value.String())
		} else {
			fmt.Fprintf(&details, "; %s: %s", x.Key, printable(x.Value.String()))
		}
		return true
	}
	for _, x := range p.attrs {
		add(x)
	}
	r.Attrs(add)
	p.a.hintf("%s%s", r.Message, details.String())
	return nil
}

// WithAttrs returns a handler that adds attrs to every line.
func (p consoleHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	p.attrs = append(slices.Clip(p.attrs), attrs...)
	return p
}

// WithGroup returns p unchanged, because the output does not show groups.
func (p consoleHandler) WithGroup(string) slog.Handler { return p }
