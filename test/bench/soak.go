package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

type soakCommand struct {
	For  time.Duration `default:"25m"    help:"Duration of the load. A result needs about ten minutes."`
	Rate uint16        `default:"30"     help:"Executions per second. A busy machine starts fewer."`
	Data string        `default:"${tmp}" help:"Directory for server data." type:"existingdir"`
}

// soakMesh is a single node with small retention limits. Execution summaries get a sixteenth of the memory limit.
var soakMesh = system{name: meshAlways, serve: []string{"serve-mesh", "--sync=always", "--memory-limit=32", "--dead-letter-age=10s"}}

const (
	soakSampleInterval = 10 * time.Second
	// minSoakWarmup outlasts the first periodic reconciliation, which adds metric series.
	minSoakWarmup = 330 * time.Second
	// minSoakSamples is the number of samples, taken at the retention limits, that checkGrowth needs.
	minSoakSamples = 12
)

// resource is a quantity that must not grow during a soak.
type resource struct {
	name string
	// The median of the later samples may exceed that of the earlier ones by this fraction plus this margin.
	fraction, margin float64
}

// resources is in the order of the values that sampleResources returns. Memory and disk use rise and fall with the
// block caches of NATS and with compaction. Small objects exclude those caches, so they reveal a much smaller leak.
var resources = []resource{
	{"small objects, MiB", 0.05, 0.5}, {"live heap, MiB", 0.15, 0}, {"RSS, MiB", 0.15, 0}, {"disk, MiB", 0.15, 0},
	{"goroutines", 0, 20}, {"metric series", 0, 5},
}

// Run runs the load, and returns an error if an execution has the wrong result or a resource grows.
func (c *soakCommand) Run(ctx context.Context) error {
	if c.Rate == 0 {
		return errors.New("--rate must be at least 1")
	}
	steady, err := c.collect(ctx)
	if err != nil {
		return err
	}
	t, err := checkGrowth(steady)
	var out strings.Builder
	t.writeTo(&out)
	_, writeErr := os.Stdout.WriteString(out.String())
	return errors.Join(err, writeErr)
}

// collect runs the load. It returns the samples that follow both the warm-up and the expiry of the
// first execution's summary, which is the last retention limit to be reached.
func (c *soakCommand) collect(ctx context.Context) (steady [][]float64, err error) {
	s, err := startServer(ctx, soakMesh, c.Data)
	if err != nil {
		return nil, err
	}
	defer s.stop()
	load := &soakLoad{mesh: &meshBroker{url: s.url}}
	defer func() { err = errors.Join(err, load.mesh.close(ctx)) }()
	if err := load.mesh.start(ctx); err != nil {
		return nil, err
	}
	began := time.Now()
	group, running := errgroup.WithContext(ctx)
	group.Go(func() error { return load.run(running, int(c.Rate), began.Add(c.For)) })
	group.Go(func() error {
		fmt.Fprintln(os.Stderr, "time; executions; at the limits; small objects, live heap, RSS and disk in MiB, goroutines, metric series")
		return poll(running, soakSampleInterval, func() (bool, error) {
			// Work in progress would make the samples depend on the speed of the machine.
			load.pause.Lock()
			defer load.pause.Unlock()
			values, err := sampleResources(running, s)
			elapsed, isAtLimit := time.Since(began), load.hasExpiredSummary(running)
			fmt.Fprintf(os.Stderr, "%v; %d; %t; %s\n", elapsed.Round(time.Second), load.verified.Load(), isAtLimit, names(values, figure))
			if isAtLimit && elapsed > max(c.For/3, minSoakWarmup) {
				steady = append(steady, values)
			}
			return elapsed+soakSampleInterval >= c.For, err
		})
	})
	err = group.Wait()
	return steady, err
}

// checkGrowth compares the first third of the samples with the last third.
func checkGrowth(steady [][]float64) (t table, err error) {
	t = table{{"resource", "earlier", "later", "limit"}}
	if len(steady) < minSoakSamples {
		return t, fmt.Errorf("every execution was verified, but only %d of the required %d samples were taken at the retention limits: run for longer", len(steady), minSoakSamples)
	}
	for i, r := range resources {
		values := make([]float64, len(steady))
		for n, sample := range steady {
			values[n] = sample[i]
		}
		third := len(values) / 3
		earlier, later := median(values[:third]), median(values[len(values)-third:])
		limit := earlier*(1+r.fraction) + r.margin
		t = append(t, []string{r.name, figure(earlier), figure(later), figure(limit)})
		if later > limit {
			err = errors.Join(err, fmt.Errorf("%s: grew from %s to %s, want at most %s", r.name, figure(earlier), figure(later), figure(limit)))
		}
	}
	return t, err
}

// sampleResources returns the current value of each of resources.
func sampleResources(ctx context.Context, s *server) ([]float64, error) {
	if _, err := s.usageAfterGC(); err != nil { // pooled buffers survive one collection
		return nil, err
	}
	u, err := s.usageAfterGC()
	disk, diskErr := directorySize(s.dir)
	series, seriesErr := countSeries(ctx, s.processes[0])
	return []float64{
		float64(u.SmallHeap) / mebibyte, float64(u.Heap) / mebibyte, float64(u.RSS) / 1024, float64(disk) / mebibyte,
		float64(u.Goroutines), float64(series),
	}, errors.Join(err, diskErr, seriesErr)
}

func directorySize(dir string) (size int64, err error) {
	err = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if errors.Is(err, fs.ErrNotExist) { // compaction deletes files during the walk
			return nil
		}
		if err == nil {
			size += info.Size()
		}
		return err
	})
	return size, err
}

// countSeries returns the number of series in the /metrics of a mesh process.
func countSeries(ctx context.Context, p *process) (int, error) {
	gateway, err := p.command(commandGateway)
	if err != nil {
		return 0, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, gateway+"/metrics", http.NoBody)
	if err != nil {
		return 0, err
	}
	request.Close = true
	reply, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, err
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	if reply.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("GET /metrics: %s: %s", reply.Status, body)
	}
	return strings.Count(string(body), "\nwaybill_"), err
}
