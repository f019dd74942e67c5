// Command peers runs the publish-64 scenario of test/bench on Asynq and River, and the pipeline scenario on
// Asynq. It measures one system once and prints the rate as JSON; test/bench interleaves the runs and reports them.
//
// It is a separate module outside the workspace, so that these libraries are not dependencies of Waybill.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"syscall"
	"time"
)

// system is a job queue and the configuration of its server.
type system struct {
	Name       string `json:"name"`
	Title      string `json:"title"`
	Durability string `json:"durability"` // the state of a job when its enqueue call returns

	// start starts the server on the loopback port, with its data in the empty directory dir.
	start func(ctx context.Context, dir, port string) (*server, error)
	// connect returns an error while the server is starting.
	connect func(ctx context.Context, address string) (queue, error)
}

// queue is a job queue's producer and workers.
type queue interface {
	// work starts the workers, which call handle for each job.
	work(ctx context.Context, handle func(payload []byte)) error
	// enqueue adds a job and waits for its confirmation.
	enqueue(ctx context.Context, payload []byte) error
	// running returns the number of delivered jobs that the server has not recorded as completed.
	running(ctx context.Context) (int, error)
	close(ctx context.Context) error
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "peers:", err)
		os.Exit(1)
	}
}

func run() error {
	var (
		list     = flag.Bool("list", false, "Print the systems as JSON.")
		name     = flag.String("system", "", "Measure or list only this system.")
		pipeline = flag.Bool("pipeline", false, "Run the pipeline scenario instead of publish-64.")
		data     = flag.String("data", os.TempDir(), "Directory for server data.")
		warmup   = flag.Duration("warmup", time.Second, "Publish duration before the measurement.")
		duration = flag.Duration("for", 5*time.Second, "Publish duration of the measurement.")
	)
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	systems, err := findSystems(ctx, *name)
	if err != nil {
		return err
	}
	if *list {
		return json.NewEncoder(os.Stdout).Encode(systems)
	}
	if len(systems) != 1 {
		return fmt.Errorf("unknown system %q (see -list)", *name)
	}
	rate, err := measure(ctx, systems[0], *pipeline, *data, *warmup, *duration)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(rate)
}

// findSystems returns the named system, or all systems if name is empty. It requires only their servers.
func findSystems(ctx context.Context, name string) ([]system, error) {
	asynqs, asynqErr := asynqSystems(ctx)
	river, riverErr := riverSystem(ctx)
	switch name {
	case "":
		return append(asynqs, river), errors.Join(asynqErr, riverErr)
	case "river":
		return []system{river}, riverErr
	default:
		return slices.DeleteFunc(asynqs, func(s system) bool { return s.Name != name }), asynqErr
	}
}

// moduleVersion returns the version of a module that this program was built with.
func moduleVersion(path string) string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, module := range info.Deps {
			if module.Path == path {
				return module.Version
			}
		}
	}
	return "(unknown version)"
}
