package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/rogpeppe/go-internal/diff"

	"github.com/waybill-mq/waybill/internal/wire"
)

// printDifferences prints one line per changed configuration key. Changes to the routes are printed as a unified
// diff with one line per route, because the first matching route wins.
func printDifferences(a *app, all []wire.ConfigDifference) {
	const headerLines = 3
	for _, d := range all {
		var lines []string
		if d.Key == "routes" {
			lines = slices.Collect(strings.Lines(string(diff.Diff("old", formatRoutes(d.Before), "new", formatRoutes(d.After)))))
		}
		if len(lines) <= headerLines {
			a.printf("%s: %s → %s", d.Key, orUnset(d.Before), orUnset(d.After))
			continue
		}
		a.printf("%s:", d.Key)
		for _, line := range lines[headerLines:] {
			a.printf("%s", strings.TrimSuffix(line, "\n"))
		}
	}
}

func orUnset(value json.RawMessage) string { return cmp.Or(string(value), "(not set)") }

// formatRoutes converts a JSON list of routes to YAML, with one line per route.
func formatRoutes(list json.RawMessage) (text []byte) {
	var routes []wire.Route
	_ = json.Unmarshal(list, &routes) // fails only if the key is not set
	for _, r := range routes {
		text = fmt.Appendf(text, "  - {pattern: %s, broker: %s}\n", r.Pattern, r.Broker)
	}
	return text
}
