//go:build integration

// Package sdks_test compares the Python and TypeScript SDKs with their language's raw JetStream client.
// Run it with `make bench-sdks`.
package sdks_test

import (
	"crypto/rand"
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

var messages = flag.Int("messages", 100_000, "number of messages in each measurement")

const (
	inFlight     = 1000 // unconfirmed publishes, and unacknowledged deliveries
	payloadBytes = 128
)

func TestMain(m *testing.M) { harness.Main(m) }

// request is the JSON argument of a program in testdata. For each batch, the program publishes that many
// messages to one queue and then consumes them. It prints the results of the last batch.
type request struct {
	URL      string `json:"url"`
	System   string `json:"system"` // "sdk" or "raw"
	Name     string `json:"name"`   // of the execution or stream
	Batches  []int  `json:"batches"`
	InFlight int    `json:"in_flight"`
	Size     int    `json:"size"`
}

// results holds the measurements of "publish" and "consume".
type results map[string]struct {
	Rate float64 `json:"rate"`   // messages per second
	CPU  float64 `json:"cpu_us"` // the client's CPU time per message, in microseconds
}

// BenchmarkSDKs runs one round per iteration. Each round measures both systems on the same server.
func BenchmarkSDKs(b *testing.B) {
	b.Run("python", func(b *testing.B) {
		compare(b, func(arg string) *exec.Cmd { return harness.PythonSDK(b, "testdata/bench.py", arg) })
	})
	b.Run("typescript", func(b *testing.B) {
		program := harness.TypeScript(b, "testdata/bench.ts", "@nats-io/jetstream@3.5.0")
		compare(b, func(arg string) *exec.Cmd { return exec.CommandContext(b.Context(), "node", program, arg) })
	})
}

// compare reports the median rates and CPU times of both systems and the median of the per-round ratios.
func compare(b *testing.B, command func(arg string) *exec.Cmd) {
	// With the default policy, raw JetStream would fsync every message, and the disk would decide the result.
	m := harness.Start(b, "--sync", "2m")
	samples := map[string][]float64{}
	order := []string{"raw", "sdk"}
	for b.Loop() {
		round := map[string]results{}
		for _, system := range order {
			round[system] = measure(b, m, command, system)
		}
		slices.Reverse(order)
		for operation, sdk := range round["sdk"] {
			raw := round["raw"][operation]
			for unit, value := range map[string]float64{
				"-sdk/s": sdk.Rate, "-raw/s": raw.Rate, "-ratio": sdk.Rate / raw.Rate, "-sdk-cpu-µs": sdk.CPU, "-raw-cpu-µs": raw.CPU,
			} {
				samples[operation+unit] = append(samples[operation+unit], value)
			}
		}
	}
	b.ReportMetric(0, "ns/op")
	for unit, values := range samples {
		b.ReportMetric(harness.Median(values), unit)
	}
	for _, operation := range []string{"publish", "consume"} {
		b.Log(operation, "ratio", harness.Summarize(samples[operation+"-ratio"]))
	}
}

func measure(b *testing.B, m *harness.Mesh, command func(arg string) *exec.Cmd, system string) (result results) {
	warmUp := max(*messages/5, 1)
	r := request{URL: m.URL, System: system, Name: rand.Text(), Batches: []int{warmUp, *messages}, InFlight: inFlight, Size: payloadBytes}
	arg, err := json.Marshal(r)
	if err != nil {
		b.Fatal(err)
	}
	cmd := command(string(arg))
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err == nil {
		err = json.Unmarshal(out, &result)
	}
	if err != nil {
		b.Fatalf("failed to measure the %s client: %v", system, err)
	}
	if system == "sdk" { // the program checks its own raw stream
		harness.Await(b, "every message to be acknowledged once", func() bool {
			return m.Queue(r.Name, "jobs").Counters["acknowledged"] == uint64(warmUp+*messages)
		})
	}
	return result
}
