package natsserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/node"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A cluster node with a fault goes on standby. It runs a NATS server without JetStream and without clients, so it
// neither votes nor leads, but it reports its fault and observes the other nodes. A running node enters standby by
// restarting, which the other nodes handle like a crash.

const (
	// standbyFile, in the store directory, holds the node.Note of a node that must start on standby.
	standbyFile = "standby.json"
	// standbyEnv is the environment variable in which a process passes that note to the one that replaces it, without
	// using its disk.
	standbyEnv = "WAYBILL_STANDBY"
	// noticeDelay is the time that a node has to announce and record its fault before it restarts.
	noticeDelay = 200 * time.Millisecond
)

// enterStandby restarts the process on standby, without waiting for the disk or for the server, whose locks a hung write
// can hold. If that is not possible, it shuts the server down, and Watch returns an error.
func (s *Server) enterStandby(o Options, note node.Note) {
	o.Logger.Error("node is going on standby", "reason", note.Detail)
	data, err := json.Marshal(note)
	var notices sync.WaitGroup
	defer notices.Wait()
	notices.Go(func() { _ = writeNote(s.dir, data) }) // without the file, a later process detects the fault again
	notices.Go(func() { s.announceStandby(o) })
	mesh.Sleep(context.Background(), noticeDelay)
	if err == nil && o.Restart != nil {
		err = errors.Join(os.Setenv(standbyEnv, string(data)), o.Restart(), os.Unsetenv(standbyEnv))
	}
	s.fail(errors.Join(protocol.Errorf(protocol.CodeUnavailable, "this node stopped because %s: start it again, and it recovers by itself", note.Detail), err))
	s.nats.Shutdown()
}

// announceStandby lets other instances take over the leases of this process without waiting for their extensions.
func (s *Server) announceStandby(o Options) {
	if o.RunsServices {
		_ = s.conn.Publish(wire.SubjectStandby, []byte(s.name)) // repeated every second
	}
}

// writeNote writes standbyFile.
func writeNote(dir string, data []byte) error {
	if err := os.WriteFile(filepath.Join(dir, standbyFile), data, 0o600); err != nil {
		return err
	}
	return filestore.SyncPaths(filepath.Join(dir, standbyFile), dir)
}

// takeNote returns the note with which the node starts. Its Kind is empty if the node has no known fault.
func (s *Server) takeNote() (note node.Note) {
	if fault := s.downtimeFault(); fault != nil {
		note.NodeFault = *fault
	}
	stored, _ := os.ReadFile(filepath.Join(s.dir, standbyFile)) // usually missing
	for _, data := range [][]byte{stored, []byte(os.Getenv(standbyEnv))} {
		_ = json.Unmarshal(data, &note) // the node detects a fault again if its note is corrupt
	}
	_ = os.Unsetenv(standbyEnv) // fails only for an invalid name
	return note
}

// prepareNode checks the peers and the store of a cluster node, and stores its identity. If the node has a fault, it
// stays on standby until it may join the cluster.
func (s *Server) prepareNode(ctx context.Context, o Options, id *identity) error {
	if err := o.Cluster.checkRunningPeers(ctx, id); err != nil {
		return err
	}
	if err := id.write(s.dir); err != nil {
		return err
	}
	if note := s.takeNote(); note.Kind != "" {
		s.backoff = note.Backoff
		if err := s.standBy(ctx, o, note); err != nil {
			return err
		}
	}
	if err := cmp.Or(os.RemoveAll(filepath.Join(s.dir, standbyFile)), filestore.SyncPaths(s.dir)); err != nil {
		return err
	}
	if s.hasAcceptedLoss {
		return nil
	}
	err := s.openStore(ctx, false)
	if damage, ok := errors.AsType[*StoreError](err); ok {
		return s.standBy(ctx, o, node.Note{NodeFault: *damageFault(&damage.DamageError)})
	}
	return err
}

// standBy runs a standby server until the node may return or ctx ends.
func (s *Server) standBy(ctx context.Context, o Options, note node.Note) (err error) {
	o.Logger.Error("node is on standby", "reason", note.Detail)
	sb := &Server{name: s.name, dir: s.dir, log: s.log, files: s.files}
	sb.fault.Store(new(note.NodeFault))
	// NATS starts its routes only after a client listener. No client learns its port or its token.
	options := &server.Options{
		ServerName: s.name, Host: "127.0.0.1", Port: server.RANDOM_PORT, Authorization: rand.Text(), NoSigs: true, MaxPayload: DefaultMaxPayload,
	}
	o.configureCluster(options, 0)
	s.guard.configure(options)
	options.ClientAdvertise, options.Cluster.NoAdvertise = "", true
	if sb.nats, err = server.NewServer(options); err != nil {
		return fmt.Errorf("invalid options for the standby NATS server: %w", err)
	}
	sb.nats.SetLoggerV2(s.log, false, false, false)
	defer sb.shutDown()
	if err := startServer(ctx, sb.nats, s.log); err != nil {
		return err
	}
	if sb.conn, err = sb.connect(nats.Token(options.Authorization)); err != nil {
		return err
	}
	if err := sb.supervisor.start(sb, o, node.OnStandby(s.name, sb.nats.Node(), note, time.Now())); err != nil {
		return err
	}
	if err := sb.startAgent(o, wire.NodeStandby); err != nil {
		return err
	}
	return sb.awaitReturn(ctx, o, &examiner{
		server: sb, cause: note.NodeFault,
		reopen: func() error { return s.openStore(ctx, o.AcceptLoss) }, reopenAt: time.Now().Add(node.ElectionTimeout),
	})
}

// awaitReturn runs the rounds of a standby server until the node may return or ctx ends.
func (s *Server) awaitReturn(ctx context.Context, o Options, e *examiner) error {
	if err := e.check(ctx); err != nil {
		return err
	}
	var tasks sync.WaitGroup
	defer tasks.Wait()
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	tasks.Go(func() { stop(e.run(running)) })
	tasks.Go(func() { e.watchLeaders(running) })
	tasks.Go(func() {
		_ = awaitDisk(running, func() error { s.supervisor.prober.MeasureDisk(running); return nil }) // a write can hang
	})
	err := Await(running, o.Logger, o.OnWait, func() error {
		s.announceStandby(o)
		d := s.supervisor.decide(running, e.condition)
		if d.Action == node.Return {
			o.Logger.Warn("node is leaving standby")
			return nil
		}
		if d.Problem != nil {
			s.fault.Store(d.Problem)
		}
		return protocol.Errorf(protocol.CodeUnavailable, "this node is on standby: %s", strings.Join(append([]string{s.fault.Load().Detail}, s.agent.PeerProblems()...), "; "))
	})
	if err != nil && ctx.Err() == nil {
		return cmp.Or(context.Cause(running), err)
	}
	return err
}
