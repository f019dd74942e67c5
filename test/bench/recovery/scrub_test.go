//go:build integration

package recovery_test

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// BenchmarkScrub compares the throughput of two meshes, of which one scrubs at the default rate. Their backlogs keep
// the scrubber busy throughout. The meshes take turns, and each is suspended during the other's turn.
func BenchmarkScrub(b *testing.B) {
	const (
		rounds, turn = 30, time.Second
		backlogMiB   = 320
	)
	var sides [2]*scrubSide
	for i, env := range [][]string{{"WAYBILL_SCRUB_RATE=0"}, nil} {
		m := harness.StartWithEnv(b, env)
		c := m.Connect()
		for range backlogMiB {
			harness.Publish(b, c, client.Queue("backlog", "r"), strings.Repeat("x", 1<<20))
		}
		m.Terminate()
		m.Restart() // starts a pass over the backlog
		sides[i] = startScrubSide(b, m)
	}
	for i := range 2 * rounds {
		sides[i%2].run(b, sides[1-i%2], turn)
	}
	ratio := float64(sides[1].handled.Load()) / float64(sides[0].handled.Load())
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(sides[0].handled.Load())/(rounds*turn).Seconds(), "msgs/s-without")
	b.ReportMetric(ratio, "ratio")
}

// scrubSide is a mesh with a worker in each of scrubExecutions executions.
type scrubSide struct {
	mesh    *harness.Mesh
	client  *client.Client
	handled atomic.Int64
}

const scrubExecutions = 64

func startScrubSide(b *testing.B, m *harness.Mesh) *scrubSide {
	s := &scrubSide{mesh: m, client: m.Connect()}
	for i := range scrubExecutions {
		harness.Work(b, s.client, strconv.Itoa(i), "r", func(context.Context, *client.Delivery) error {
			s.handled.Add(1)
			return nil
		})
	}
	return s
}

// run publishes 1 KiB messages to all executions for the given time.
func (s *scrubSide) run(b *testing.B, other *scrubSide, duration time.Duration) {
	other.mesh.Process().Pause()
	defer other.mesh.Process().Resume()
	end, payload := time.Now().Add(duration), make([]byte, 1024)
	var publishers sync.WaitGroup
	for i := range scrubExecutions {
		publishers.Go(func() {
			for time.Now().Before(end) {
				if _, err := s.client.Publish(b.Context(), client.Queue(strconv.Itoa(i), "r"), payload); err != nil {
					b.Error(err)
				}
			}
		})
	}
	publishers.Wait()
}
