package timesync_test

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/timesync"
)

func TestSynchronizer_ServiceFollowsVotersAndIsNamed(t *testing.T) {
	for _, voters := range []string{"nodes", "services"} {
		t.Run(voters, func(t *testing.T) {
			nc := meshtest.Connect(t, meshtest.Server(t))
			for range 2 {
				meshtest.Respond(t, nc, "wb.v1.clock."+voters, func(struct{}) (map[string]any, error) {
					return map[string]any{"system": time.Now().Add(-time.Hour), "members": 3}, nil
				})
			}
			sy, err := timesync.Start(nc, timesync.Options{Name: "router r1", Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				t.Fatal(err)
			}
			defer sy.Stop()
			sy.Sync(t.Context())
			meshtest.Eventually(t, "the service is named", func() bool {
				return slices.Equal(timesync.ServiceProblems(t.Context(), nc, 50*time.Millisecond), []string{"router r1: its clock is 1h0m0s ahead of the mesh time"})
			})
			if got := time.Since(meshtime.Now()).Round(time.Minute); got != time.Hour {
				t.Errorf("got a mesh time %v behind the system time, want 1h", got)
			}
		})
	}
}
