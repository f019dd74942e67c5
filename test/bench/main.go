// Command bench compares the mesh with raw JetStream and other baselines on the local machine.
//
// Each round runs every scenario on every system, so that background load affects all systems
// alike. Each measurement uses new server processes and data directories. A lost, duplicated or
// unexpectedly dead-lettered message fails the run.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"
)

var version = "dev" // set by the build

type commands struct {
	Run       runCommand       `cmd:"" default:"withargs"   help:"Run the benchmarks (default)."`
	Soak      soakCommand      `cmd:"" help:"Run mixed pipelines, and fail if the resource use of the mesh grows."`
	ServeRaw  serveRawCommand  `cmd:"" hidden:""            help:"Run the JetStream server for one measurement."`
	ServeMesh serveMeshCommand `cmd:"" hidden:""            help:"Run NATS and the Waybill services for one measurement."`
}

func main() { os.Exit(run(os.Args[1:])) }

func run(args []string) int {
	var c commands
	parser := kong.Must(&c, kong.Name("bench"), kong.Description("Compare the mesh with raw JetStream on this machine."), kong.UsageOnError(), kong.Vars{
		"tmp":       os.TempDir(),
		"scenarios": names(scenarios(full), func(s scenario) string { return s.name }),
		"workloads": strings.Join(workloadNames(), ", "),
		"brokers":   brokerNames(),
		"systems":   names(systems, func(s system) string { return s.name }),
	})
	chosen, err := parser.Parse(args)
	if err != nil {
		parser.FatalIfErrorf(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	chosen.BindTo(ctx, (*context.Context)(nil))
	if err := chosen.Run(); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		return 1
	}
	return 0
}
