package main

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/internal/telemetry"
)

type serveMeshCommand struct {
	Sync          up.Sync       `help:"Fsync policy: always (before each publish is acknowledged) or an interval such as 2m."`
	Data          string        `required:""`
	Adapter       string        `help:"Broker type and the configuration key for its address, separated by a space, as in 'rabbitmq amqp_url'. With an empty key, --at is the whole config as JSON. Default: builtin."`
	At            string        `help:"Address of the broker."`
	Shards        int           `help:"Number of router shards. Default: that of waybill up."`
	MemoryLimit   int64         `help:"Memory limit in MiB from which the services size their caches and retention. Default: detected."`
	DeadLetterAge time.Duration `help:"Retention of dead letters. Default: unlimited."`
	Secured       bool          `help:"Require TLS and authentication, and write the credentials to the data directory."`
	ProfileStart  string        `help:"Path prefix for profiles of the start."`
	Node          nodeFlags     `embed:""`
}

// Run starts the same services as `waybill up`.
func (c *serveMeshCommand) Run(ctx context.Context) error {
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	flush, err := telemetry.Start(ctx, "waybill", "", version, log)
	if err != nil {
		return err
	}
	defer flush()
	o := up.Options{Data: c.Data, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Sync: c.Sync, Shards: c.Shards, Version: version, Logger: log}
	o.Name, o.ClusterListen, o.Peers = c.Node.Name, c.Node.ClusterListen, c.Node.Peers
	if name, key, chosen := strings.Cut(c.Adapter, " "); chosen {
		of := map[string]any{key: c.At}
		if key == "" {
			if err := json.Unmarshal([]byte(c.At), &of); err != nil {
				return err
			}
			delete(of, "")
		}
		o.Change = config.Document{"adapter": map[string]any{"name": name, "config": of}}
	}
	if c.DeadLetterAge > 0 {
		o.Seed = config.Document{"dead_letters": map[string]any{"max_age_ms": c.DeadLetterAge.Milliseconds()}}
	}
	if c.Secured {
		if err := secure(&o); err != nil {
			return err
		}
	}
	defer daemon.TuneGC()() // as waybill up does
	mesh, err := c.start(ctx, o)
	if err != nil {
		return err
	}
	stop := func() string {
		if err := mesh.Stop(ctx); err != nil { // an unfinished handover is measured as a longer stall
			log.Warn("node did not stop cleanly", "error", err)
		}
		return "stopped"
	}
	return serveCommands(mesh.NATS(), map[string]func() string{commandGateway: mesh.HTTP, commandStop: stop}, os.Stdin, os.Stdout)
}

// start starts the mesh, and profiles the start if that was requested.
func (c *serveMeshCommand) start(ctx context.Context, o up.Options) (*up.Mesh, error) {
	if c.MemoryLimit > 0 {
		// The services read the limit when they start. Keeping it would cause constant garbage collection.
		previous := debug.SetMemoryLimit(c.MemoryLimit * mebibyte)
		defer debug.SetMemoryLimit(previous)
	}
	if c.ProfileStart == "" {
		return up.Start(ctx, o)
	}
	var p profiler
	if err := p.start(c.ProfileStart); err != nil {
		return nil, err
	}
	mesh, err := up.Start(ctx, o)
	return mesh, errors.Join(err, p.stop(c.ProfileStart))
}
