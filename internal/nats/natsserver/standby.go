package natsserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/speed"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A cluster node with a fault goes on standby. It runs a NATS server without JetStream and without clients, so it
// neither votes nor leads, but it reports its fault and observes the other nodes. A running node enters standby by
// restarting, which the other nodes handle like a crash.

const (
	// standbyFile, in the store directory, holds the wire.NodeFault of a node that must start on standby.
	standbyFile = "standby.json"
	// standbyEnv is the environment variable in which a process passes a standbyNote to the one that replaces it.
	standbyEnv = "WAYBILL_STANDBY"
	// noticeDelay is the time that a node has to announce and record its fault before it restarts.
	noticeDelay = 200 * time.Millisecond
	// A node with intact data leaves standby if another node has been unusable for spareTimeout, or the others have
	// lacked a leader for electionTimeout. A damaged node then verifies its files again.
	spareTimeout    = 3 * time.Second
	electionTimeout = 30 * time.Second
	// spaceDelay is how long only this node's disk must be nearly full before it goes on standby. The disks of all
	// nodes fill at about the same time if the cause is the backlog.
	spaceDelay = 3 * time.Second
)

// monitorPeers polls the other nodes until ctx ends, and enters standby if the cluster works better without this node.
func (s *Server) monitorPeers(ctx context.Context, o Options) {
	for hadSpace := time.Now(); mesh.Sleep(ctx, checkInterval); {
		view := s.agent.Poll(ctx)
		s.capacity.Store(new(s.agent.Capacity(s.hasReplicas.Load())))
		fault := view.LinkFault()
		if s.speed.IsCongestedElsewhere() {
			fault = nil // NATS closes a congested route, and the healthy end must not leave for that
		}
		if full := spaceFault(s.dir, 0); full == nil || !view.CanSpare() {
			hadSpace = time.Now()
		} else if time.Since(hadSpace) >= spaceDelay && s.agent.State() == wire.NodeOnline && s.agent.CheckOthers(ctx) == nil {
			fault = full
		}
		if fault != nil && view.CanSpare() && s.isReplicated() && s.speed.Withdraw() {
			s.enterStandby(o, fault)
			return
		}
	}
}

// isReplicated reports whether each of the node's streams keeps a majority without it.
func (s *Server) isReplicated() bool {
	replicas, _ := s.inspectStreams()
	return areReplicated(replicas)
}

func areReplicated(replicas map[string]cluster.Replica) bool {
	return len(replicas) > 0 && !slices.ContainsFunc(slices.Collect(maps.Values(replicas)), func(r cluster.Replica) bool { return r.Want < MinClusterSize })
}

// spaceFault returns a fault unless the disk of dir has room for publishes after extra more bytes are stored.
func spaceFault(dir string, extra int64) *wire.NodeFault {
	free, total, err := diskSpace(dir)
	headroom := jslog.Headroom(wire.DiskSpace{Free: free, Total: total}) - extra
	if err != nil || headroom > 0 {
		return nil
	}
	return &wire.NodeFault{Kind: wire.FaultSpace, Detail: fmt.Sprintf("its disk has %d MiB free and needs more than %d MiB", free>>20, (free-headroom)>>20)}
}

// standbyNote is what a node remembers across its restart without using its disk.
type standbyNote struct {
	Fault   *wire.NodeFault `json:"fault"`
	Backoff speed.Backoff   `json:"backoff"`
}

// takeStandbyNote returns the note of the process that this one has replaced, or the zero value.
func takeStandbyNote() (note standbyNote) {
	_ = json.Unmarshal([]byte(os.Getenv(standbyEnv)), &note) // fails if the variable is not set
	_ = os.Unsetenv(standbyEnv)                              // fails only for an invalid name
	return note
}

// needsLoadTest reports whether only a load test shows the end of a fault.
func needsLoadTest(fault *wire.NodeFault) bool {
	return fault.Kind == wire.FaultSlow || fault.Kind == wire.FaultDisk
}

// enterStandby restarts the process on standby, without waiting for the disk or for the server, whose locks a hung write
// can hold. If that is not possible, it shuts the server down, and Watch returns an error.
func (s *Server) enterStandby(o Options, fault *wire.NodeFault) {
	s.standbyOnce.Do(func() {
		o.Logger.Error("node is going on standby", "reason", fault.Detail)
		var notices sync.WaitGroup
		defer notices.Wait()
		notices.Go(func() { _ = recordFault(s.dir, fault) }) // without the file, a later process detects the fault again
		notices.Go(func() { s.announceStandby(o) })
		mesh.Sleep(context.Background(), noticeDelay)
		note := standbyNote{fault, s.backoff}
		if needsLoadTest(fault) {
			note.Backoff = note.Backoff.Next(time.Now())
		}
		data, err := json.Marshal(note)
		if err == nil && o.Restart != nil {
			err = errors.Join(os.Setenv(standbyEnv, string(data)), o.Restart(), os.Unsetenv(standbyEnv))
		}
		s.fail(errors.Join(protocol.Errorf(protocol.CodeUnavailable, "this node stopped because %s: start it again, and it recovers by itself", fault.Detail), err))
		s.nats.Shutdown()
	})
}

// recordFault writes standbyFile.
func recordFault(dir string, fault *wire.NodeFault) error {
	data, err := json.Marshal(fault)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, standbyFile), data, 0o600); err != nil {
		return err
	}
	return filestore.SyncPaths(filepath.Join(dir, standbyFile), dir)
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
	fault := s.downtimeFault()
	file := filepath.Join(s.dir, standbyFile)
	if data, err := os.ReadFile(file); err == nil {
		_ = json.Unmarshal(data, &fault) // the node detects a fault again if the file is corrupt
	}
	note := takeStandbyNote()
	if fault, s.backoff = cmp.Or(note.Fault, fault), note.Backoff; fault != nil {
		if err := s.standBy(ctx, o, fault); err != nil {
			return err
		}
	}
	if err := cmp.Or(os.RemoveAll(file), filestore.SyncPaths(s.dir)); err != nil {
		return err
	}
	if s.hasAcceptedLoss {
		return nil
	}
	err := s.openStore(ctx, false)
	if damage, ok := errors.AsType[*StoreError](err); ok {
		return s.standBy(ctx, o, damageFault(&damage.DamageError))
	}
	return err
}

// standBy runs a standby server until the fault has ended or ctx ends.
func (s *Server) standBy(ctx context.Context, o Options, fault *wire.NodeFault) (err error) {
	o.Logger.Error("node is on standby", "reason", fault.Detail)
	sb := &standby{Server: &Server{name: s.name, dir: s.dir, log: s.log, files: s.files}, cause: fault, spared: time.Now(), led: time.Now()}
	sb.reopen = func() error { return s.openStore(ctx, o.AcceptLoss) }
	sb.fault.Store(fault)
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
	if err := sb.startAgent(o, wire.NodeStandby); err != nil {
		return err
	}
	var loadTests sync.WaitGroup
	defer loadTests.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if needsLoadTest(fault) {
		monitor, err := sb.newSpeedMonitor(o)
		if err != nil {
			return err
		}
		loadTests.Go(func() {
			for ctx.Err() == nil {
				if awaitDisk(ctx, func() error { return cmp.Or(monitor.AwaitRecovery(ctx, s.backoff), sb.checkDisk()) }) == nil {
					cancel(errRecovered) // a poll can wait for seconds if a peer is slow
				}
			}
		})
	}
	err = Await(ctx, o.Logger, o.OnWait, func() error {
		sb.announceStandby(o)
		mesh.Sleep(ctx, checkInterval)
		return sb.tryLeave(ctx)
	})
	if err != nil && !errors.Is(context.Cause(ctx), errRecovered) {
		return err
	}
	s.log.log.Warn("node is leaving standby")
	return nil
}

var errRecovered = errors.New("the node has passed its load test")

// standby is the state of a node on standby.
type standby struct {
	*Server
	cause       *wire.NodeFault
	spared, led time.Time    // when the other nodes were last usable, and last had leaders
	reopen      func() error // verifies the files again
}

// tryLeave returns nil if the node may join the cluster, and UNAVAILABLE with the reason while it must wait.
func (sb *standby) tryLeave(ctx context.Context) error {
	view := sb.agent.Poll(ctx)
	if view.CanSpare() || needsLoadTest(sb.cause) && view.CanSpareSlow(sb.nats.NumRemotes()) {
		sb.spared = time.Now()
	}
	if sb.cause.Kind != wire.FaultDamage && sb.agent.HaveLeaders(ctx) {
		sb.led = time.Now()
	}
	fault := sb.cause
	switch {
	case fault.Kind == wire.FaultDamage:
		return sb.replaceData(ctx)
	case time.Since(sb.spared) >= spareTimeout, time.Since(sb.led) >= electionTimeout:
		fault = nil
	case fault.Kind == wire.FaultSpace:
		fault = spaceFault(sb.dir, minRejoinSpace)
	case fault.Kind == wire.FaultClock:
		if view.CanSpare() { // otherwise the peers may not be connected yet
			sb.clock.Sync(ctx)
			fault = sb.clockFault()
		}
	case view.LinksWork() && !needsLoadTest(fault):
		fault = nil
	}
	if fault != nil {
		return sb.wait(fault.Detail)
	}
	if err := awaitDisk(ctx, sb.checkDisk); err != nil {
		return sb.wait(fmt.Sprintf("%s, and it cannot return because %v", sb.cause.Detail, err))
	}
	return nil
}

// checkDisk returns an error if JetStream would fail on the disk, which would end the process.
func (sb *standby) checkDisk() error {
	if free, _, err := diskSpace(sb.dir); err == nil && free < minProbeSpace {
		return errors.New("its disk is full")
	}
	if err := speed.WriteProbe(filepath.Join(sb.dir, speedProbeFile), 1, true); err != nil {
		return fmt.Errorf("a write failed: %w", err)
	}
	return nil
}

// minRejoinSpace is the room for publishes, in bytes, that a node needs to leave standby.
const minRejoinSpace = 16 << 20

// replaceData sets the damaged data aside if the other nodes hold a verified majority of every stream.
func (sb *standby) replaceData(ctx context.Context) error {
	streams, err := sb.files.Streams()
	if err != nil {
		return err
	}
	if full := spaceFault(sb.dir, sb.files.SpaceToReplace()); full != nil {
		return sb.wait(fmt.Sprintf("%s, and it cannot copy the data again because %s", sb.cause.Detail, full.Detail))
	}
	if err := sb.agent.VerifyOthers(ctx, slices.DeleteFunc(streams, func(name string) bool { return !filestore.IsMeshStream(name) })); err != nil {
		if time.Since(sb.led) >= electionTimeout { // a read error may have ended, or the Raft log may have the damaged messages
			if sb.led = time.Now(); sb.reopen() == nil {
				return nil
			}
		}
		return sb.wait(fmt.Sprintf("%s, and it keeps that data because %v", sb.cause.Detail, err))
	}
	sb.log.log.Warn("setting the damaged data aside and copying it from the other nodes", "backup_dir", sb.files.DamagedDir())
	return sb.files.SetAside()
}

// wait reports why the node stays on standby.
func (sb *standby) wait(reason string) error {
	sb.fault.Store(&wire.NodeFault{Kind: sb.cause.Kind, Detail: reason})
	return protocol.Errorf(protocol.CodeUnavailable, "this node is on standby: %s", strings.Join(append([]string{reason}, sb.agent.PeerProblems()...), "; "))
}
