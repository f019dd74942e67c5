package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

// peerScenario is the scenario that the program in test/bench/peers implements for all other job queues.
// That program is a separate module, so that their libraries are not dependencies of Waybill.
const peerScenario = "publish-64"

// asynqAlways is the peer that the pipeline scenario measures even without --peers.
const asynqAlways = "asynq-always"

// listAsynq returns asynqAlways from the program that `make bench` builds beside this one.
func listAsynq(ctx context.Context) ([]system, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	peers, err := listPeers(ctx, filepath.Join(filepath.Dir(self), "bench-peers"), asynqAlways)
	if err != nil {
		return nil, fmt.Errorf("cannot measure Asynq (install redis-server and use make bench, or exclude it with --systems or --workloads): %w", err)
	}
	return peers, nil
}

// listPeers returns the named system of program, or all of its systems if name is empty.
func listPeers(ctx context.Context, program, name string) ([]system, error) {
	var peers []struct {
		Name       string `json:"name"`
		Title      string `json:"title"`
		Durability string `json:"durability"`
	}
	err := runPeers(ctx, program, &peers, "-list", "-system="+name)
	all := make([]system, len(peers))
	for i, p := range peers {
		all[i] = system{name: p.Name, title: p.Title, durability: p.Durability, peerProgram: program}
	}
	return all, err
}

// measurePeer runs peerScenario or pipelineScenario on a system that listPeers returned.
func measurePeer(ctx context.Context, sc *scenario, sys system, o settings, data string) ([]float64, error) {
	var rate float64
	err := runPeers(ctx, sys.peerProgram, &rate, "-system="+sys.name, "-data="+data, "-warmup="+o.Warmup.String(), "-for="+o.Publish.String(),
		fmt.Sprint("-pipeline=", sc.name == pipelineScenario))
	return []float64{rate}, err
}

// runPeers runs program and decodes its JSON output into result.
func runPeers(ctx context.Context, program string, result any, args ...string) error {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // lets it stop its server
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("%s: %w", program, err)
	}
	return json.Unmarshal(out, result)
}
