package cli

import (
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// describeLabels returns a list such as "tenant=acme, ticket=4711".
func describeLabels(labels protocol.Labels) string { return strings.Join(labelPairs(labels), ", ") }

func labelPairs(labels protocol.Labels) (pairs []string) {
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		pairs = append(pairs, name+"="+labels[name])
	}
	return pairs
}
