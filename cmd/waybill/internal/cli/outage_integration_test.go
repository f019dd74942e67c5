//go:build integration

package cli

import (
	"maps"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
)

// With a subscriber to all subjects, requests to a stopped service time out like those to a hung one.
func TestOutage_QueriesReportWhatIsKnownWithoutHungService(t *testing.T) {
	t.Parallel()
	for _, service := range outageServices {
		t.Run(service, func(t *testing.T) {
			t.Parallel()
			m := startOutageMesh(t, slices.Sorted(maps.Keys(outageQueries)))
			m.stop(service)
			m.checkWithout(service)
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
