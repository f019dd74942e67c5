package natsserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/node"
	"github.com/waybill-mq/waybill/internal/nats/probe"
	"github.com/waybill-mq/waybill/internal/wire"
)

// minRejoinSpace is the room for publishes, in bytes, that a node needs to leave standby.
const minRejoinSpace = 16 << 20

// examiner checks the disk, data and clock of a node on standby, and replaces damaged data. Those steps can block, so
// the supervisor reads only their last results.
type examiner struct {
	server     *Server
	cause      wire.NodeFault
	reopen     func() error // verifies the files again
	reopenAt   time.Time
	isRepaired bool

	result       atomic.Pointer[node.Condition]
	isLeaderless atomic.Bool
}

// condition returns the last results. check must have been called.
func (e *examiner) condition() node.Condition {
	c := *e.result.Load()
	c.State, c.IsLeaderless = wire.NodeStandby, e.isLeaderless.Load()
	return c
}

// watchLeaders polls the other nodes until ctx ends.
func (e *examiner) watchLeaders(ctx context.Context) {
	for mesh.Sleep(ctx, checkInterval) {
		e.server.agent.Poll(ctx)
		e.isLeaderless.Store(!e.server.agent.HaveLeaders(ctx))
	}
}

// run repeats the check until ctx ends or the check fails.
func (e *examiner) run(ctx context.Context) (err error) {
	for err == nil && mesh.Sleep(ctx, checkInterval) {
		err = e.check(ctx)
	}
	return err
}

// check updates the results. It returns an error if the node cannot recover.
func (e *examiner) check(ctx context.Context) error {
	if e.cause.Kind == wire.FaultDamage && !e.isRepaired {
		obstacle, err := e.replaceData(ctx)
		if e.isRepaired = obstacle == "" && err == nil; !e.isRepaired {
			e.result.Store(&node.Condition{Failure: e.describe(cmp.Or(obstacle, "its repair has failed"))})
			return err
		}
	}
	c := node.Condition{Fault: e.remainingFault(ctx)}
	if err := awaitDisk(ctx, e.checkDisk); err != nil {
		c.Failure = e.describe("it cannot return because " + err.Error())
	}
	e.result.Store(&c)
	return nil
}

// describe adds to the cause of the standby what keeps the node there.
func (e *examiner) describe(obstacle string) *wire.NodeFault {
	return &wire.NodeFault{Kind: e.cause.Kind, Detail: e.cause.Detail + ", and " + obstacle}
}

// remainingFault returns a fault while the cause of the standby is a full disk or a wrong clock, and persists.
func (e *examiner) remainingFault(ctx context.Context) *wire.NodeFault {
	switch s := e.server; {
	case e.cause.Kind == wire.FaultSpace:
		return spaceFault(s.dir, minRejoinSpace)
	case e.cause.Kind != wire.FaultClock:
		return nil
	case s.nats.NumRemotes()+1 < MinClusterSize: // too few clocks for a comparison
		return &e.cause
	default:
		s.clock.Sync(ctx)
		return s.clockFault()
	}
}

// checkDisk returns an error if JetStream would fail on the disk, which would end the process.
func (e *examiner) checkDisk() error {
	if free, _, err := diskSpace(e.server.dir); err == nil && free < minProbeSpace {
		return errors.New("its disk is full")
	}
	if err := probe.Write(filepath.Join(e.server.dir, probeFile), 1, true); err != nil {
		return fmt.Errorf("a write failed: %w", err)
	}
	return nil
}

// replaceData sets the damaged data aside if the other nodes hold a verified majority of every stream. Otherwise it
// returns the obstacle.
func (e *examiner) replaceData(ctx context.Context) (obstacle string, err error) {
	s := e.server
	streams, err := s.files.Streams()
	if err != nil {
		return "", err
	}
	if full := spaceFault(s.dir, s.files.SpaceToReplace()); full != nil {
		return "it cannot copy the data again because " + full.Detail, nil
	}
	err = s.agent.VerifyOthers(ctx, slices.DeleteFunc(streams, func(name string) bool { return !filestore.IsMeshStream(name) }))
	if err == nil {
		s.log.log.Warn("setting the damaged data aside and copying it from the other nodes", "backup_dir", s.files.DamagedDir())
		return "", s.files.SetAside()
	}
	obstacle = "it keeps that data because " + err.Error()
	if time.Now().After(e.reopenAt) { // a read error may have ended, or the Raft log may have the damaged messages
		if e.reopenAt = time.Now().Add(node.ElectionTimeout); e.reopen() == nil {
			obstacle = ""
		}
	}
	return obstacle, nil
}
