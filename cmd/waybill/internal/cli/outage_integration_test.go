//go:build integration

package cli

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
)

// brokerScans matches the queries for which a router may scan a remote broker.
var brokerScans = regexp.MustCompile(`dlq|dead|delayed`)

// With a subscriber to all subjects, requests to a stopped service time out like those to a hung one. A scan, such as
// a reconciliation, may take any time, so it cannot distinguish a hung shard from a busy one and ends with TIMEOUT.
func TestOutage_QueriesReportWhatIsKnownWithoutHungService(t *testing.T) {
	t.Parallel()
	for _, service := range outageServices {
		t.Run(service, func(t *testing.T) {
			t.Parallel()
			m := startOutageMesh(t, slices.Sorted(maps.Keys(outageQueries)))
			m.stop(service)
			m.checkWithout(service)
			m.queries = slices.DeleteFunc(m.queries, func(query string) bool {
				return strings.Contains(query, "reconcile") || service == "router" && brokerScans.MatchString(query)
			})
			nc := meshtest.Connect(t, m.server)
			if _, err := nc.Subscribe("wb.>", func(*nats.Msg) {}); err != nil {
				t.Fatal(err)
			}
			if err := nc.Flush(); err != nil {
				t.Fatal(err)
			}
			m.concurrency = 32 // many queries wait for a timeout
			m.checkWithout(service)
		})
	}
}
