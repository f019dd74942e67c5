package daemon

import (
	"context"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const preflightRetryDelay = 200 * time.Millisecond

// preflight checks, before a service starts, that NATS has the required features and that no other
// instance uses this instance's name. It also creates the mesh's record, or compares the flags with it.
// It returns the replica count of the mesh.
func preflight(ctx context.Context, service string, f *Flags, log *slog.Logger) (replicas int, err error) {
	o := f.ConnectOptions()
	o.Name, o.Logger = "waybill-"+service+"-start", log
	nc, err := mesh.Connect(ctx, o)
	if err != nil {
		return 0, err
	}
	defer nc.Close()
	info, err := probe(ctx, nc, f.Wait, log)
	if err != nil {
		return 0, err
	}
	log.Info("connected to NATS", "nats", info)
	if info.HasSmallMaxPayload() {
		log.Warn("NATS max_payload is small, which slows commits and limits payload size; raise it to 8 MiB", "max_payload", info.MaxPayload)
	}
	js, err := jetstream.New(nc)
	if err != nil {
		return 0, err
	}
	record, err := layout.Open(ctx, js, layout.Options{Replicas: f.Replicas, AcceptLoss: f.AcceptLoss, Logger: log})
	if err != nil {
		return 0, err
	}
	if f.Name == "" {
		return record.Replicas, nil
	}
	return record.Replicas, awaitName(ctx, nc, service, f, log)
}

// probe calls mesh.Probe. It waits until ctx ends for a cluster to elect a JetStream leader, and up
// to wait for a single server to respond.
func probe(ctx context.Context, nc *nats.Conn, wait time.Duration, log *slog.Logger) (*mesh.ServerInfo, error) {
	if nc.ConnectedClusterName() != "" {
		return jswait.Ensure(ctx, log, func(ctx context.Context) (*mesh.ServerInfo, error) { return mesh.Probe(ctx, nc) })
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for {
		info, err := mesh.Probe(ctx, nc)
		if err == nil || protocol.CodeOf(err) != protocol.CodeUnavailable || !mesh.Sleep(ctx, preflightRetryDelay) {
			return info, err
		}
	}
}

// awaitName waits until no other instance uses this instance's name, because two instances with one
// name would take each other's work. It waits long enough for a stopping instance to shut down.
func awaitName(ctx context.Context, nc *nats.Conn, service string, f *Flags, log *slog.Logger) error {
	ctx, cancel := context.WithTimeout(ctx, f.Drain+commitTimeout)
	defer cancel()
	for logged := false; ; logged = true {
		taken, err := isNameTaken(ctx, nc, wire.Ready{Service: service, Instance: f.Name})
		if err != nil || !taken {
			return err
		}
		if !logged {
			log.Warn("instance name is in use; waiting for the other instance to stop", "service", service, "name", f.Name)
		}
		if !mesh.Sleep(ctx, preflightRetryDelay) {
			return protocol.Errorf(protocol.CodeConflict, "a %s named %s is already running; give each instance a unique --name or omit the flag", service, f.Name)
		}
	}
}

func isNameTaken(ctx context.Context, nc *nats.Conn, self wire.Ready) (bool, error) {
	// A request is lost if its recipients die, so one attempt must not use the whole wait.
	const attemptTimeout = 3 * time.Second
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	_, missing, err := mesh.Gather(ctx, nc, wire.OpReady.Subject, protocol.Empty{},
		anyInstance(mesh.Linger, func(r wire.Ready) bool { return r.Service == self.Service && r.Instance == self.Instance }))
	if len(missing) == 0 {
		return true, nil
	}
	timedOut := ctx.Err() != nil // without a reply, assume that the name is still in use
	if protocol.CodeOf(err) != protocol.CodeUnavailable {
		err = nil // an error reply is not evidence of a name conflict
	}
	return timedOut, err
}
