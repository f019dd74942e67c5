package natsserver

import (
	"encoding/json"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/protocol/subjectguard"
)

// Space returns the disk space and the sync mode of the store. Where the operating
// system does not report disk space, the disk counts as unlimited.
func (s *Server) Space() (protocol.Space, error) {
	free, total, err := diskSpace(s.dir)
	if errors.Is(err, errors.ErrUnsupported) {
		free, total, err = allSpace, allSpace, nil
	}
	space := protocol.Space{Free: free, Total: total, Sync: protocol.DurabilityInterval}
	space.Used = int64(s.nats.GlobalAccount().JetStreamUsage().Store)
	if c := s.nats.JetStreamConfig(); c != nil && c.SyncAlways {
		space.Sync = protocol.DurabilityFsync
	}
	return space, err
}

// Storing says whether the server can store. It goes on without, all or a stream
// of it, when it could not write to the disk; only another start changes that.
func (s *Server) Storing() bool { return s.nats.JetStreamEnabled() && !s.log.unwritable.Load() }

// allSpace is more than a disk has.
const allSpace = 1 << 60

// serveSpace replies to protocol.SubjectSpace until the server stops.
func (s *Server) serveSpace() (err error) {
	s.conn, err = nats.Connect("", nats.InProcessServer(s.nats), nats.Name("waybill-nats"), nats.Timeout(time.Minute))
	if err != nil {
		return err
	}
	_, err = s.conn.Subscribe(protocol.SubjectSpace, subjectguard.Requests(s.log.log, func(m *nats.Msg) {
		space, err := s.Space()
		answer, _ := json.Marshal(space)
		if err != nil {
			answer = protocol.MarshalErrorBody(protocol.Errorf(protocol.CodeUnsupported, "the disk does not say how much space it has: %v", err))
		}
		_ = m.Respond(answer) // they ask again
	}))
	return errors.Join(err, s.conn.FlushTimeout(time.Minute))
}

// ErrStore is how a program ends whose server has given up its store.
var ErrStore = protocol.Errorf(protocol.CodeUnavailable, "NATS could not write to its store and has given it up: if the disk is full make room on it, then start again; nothing that was answered is lost")

// storeInterval is how often the store is looked at.
const storeInterval = 500 * time.Millisecond

// Watch returns ErrStore when the server has given up its store, which it does
// for good, and nil when stopping is closed.
func (s *Server) Watch(stopping <-chan struct{}) error {
	t := time.NewTicker(storeInterval)
	defer t.Stop()
	for s.Storing() {
		select {
		case <-t.C:
		case <-stopping:
			return nil
		}
	}
	return ErrStore
}
