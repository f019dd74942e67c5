package cli

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// printDifferences prints one line per changed configuration key. Changes to the routes are printed
// as a diff with one line per route.
func printDifferences(a *app, all []protocol.ConfigDifference) {
	for _, d := range all {
		before, after, isRoutes := routesOf(&d)
		if !isRoutes {
			a.printf("%s: %s → %s", d.Key, orUnset(d.Before), orUnset(d.After))
			continue
		}
		a.printf("%s:", d.Key)
		for _, line := range diffRoutes(before, after) {
			a.printf("%s", line)
		}
	}
}

func orUnset(value json.RawMessage) string {
	if value == nil {
		return "(not set)"
	}
	return string(value)
}

// routesOf decodes the old and new routes of d and reports whether d is a change of the routes.
func routesOf(d *protocol.ConfigDifference) (before, after []protocol.Route, isRoutes bool) {
	if d.Key != "routes" {
		return nil, nil, false
	}
	for _, one := range []struct {
		from json.RawMessage
		to   *[]protocol.Route
	}{{d.Before, &before}, {d.After, &after}} {
		if one.from != nil && json.Unmarshal(one.from, one.to) != nil {
			return nil, nil, false
		}
	}
	return before, after, true
}

// diffContext is the number of unchanged routes shown around a change. A route here is a rule that
// assigns queues to a broker, and its position matters because the first matching rule wins.
const diffContext = 3

// diffRoutes returns a unified diff of two route lists.
func diffRoutes(before, after []protocol.Route) (lines []string) {
	all := editScript(before, after)
	shown := make([]bool, len(all))
	for i := range all {
		if all[i].mark != same {
			for k := max(0, i-diffContext); k <= min(i+diffContext, len(all)-1); k++ {
				shown[k] = true
			}
		}
	}
	for i := 0; i < len(all); i++ {
		hidden := 0
		for i+hidden < len(all) && !shown[i+hidden] {
			hidden++
		}
		if hidden > 1 {
			lines = append(lines, fmt.Sprintf("  … %d unchanged routes", hidden))
			i += hidden - 1
			continue
		}
		lines = append(lines, all[i].line())
	}
	return lines
}

// edit is one line of a route diff.
type edit struct {
	mark  byte
	route protocol.Route
}

const same, removed, added byte = ' ', '-', '+'

// line formats the edit as its mark followed by the route in YAML.
func (e *edit) line() string {
	return fmt.Sprintf("%c  - {pattern: %s, broker: %s}", e.mark, e.route.Pattern, e.route.Broker)
}

// editScript returns the shortest sequence of edits that turns before into after.
func editScript(before, after []protocol.Route) []edit {
	left := lcsLengths(before, after)
	all := make([]edit, 0, len(before)+len(after))
	i, k := 0, 0
	for i < len(before) || k < len(after) {
		switch {
		case i < len(before) && k < len(after) && before[i] == after[k]:
			all = append(all, edit{same, before[i]})
			i, k = i+1, k+1
		case k == len(after) || i < len(before) && left[i+1][k] >= left[i][k+1]:
			all = append(all, edit{removed, before[i]})
			i++
		default:
			all = append(all, edit{added, after[k]})
			k++
		}
	}
	return all
}

// lcsLengths returns a table whose element [i][k] is the length of the longest common subsequence
// of before[i:] and after[k:].
func lcsLengths(before, after []protocol.Route) [][]int {
	common := make([][]int, len(before)+1)
	for i := range slices.Backward(common) {
		common[i] = make([]int, len(after)+1)
		if i == len(before) {
			continue
		}
		for k := range slices.Backward(after) {
			if before[i] == after[k] {
				common[i][k] = common[i+1][k+1] + 1
			} else {
				common[i][k] = max(common[i+1][k], common[i][k+1])
			}
		}
	}
	return common
}
