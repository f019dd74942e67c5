package registry

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// presence tracks the last keepalive of each worker on this process's monotonic clock.
type presence struct {
	timeout time.Duration

	mu             sync.Mutex
	lastSeen       map[string]time.Time
	listeningSince time.Time       // keepalives sent earlier may have been missed
	lastCheck      time.Time       // last call of checkConnection
	reconnects     uint64          // NATS reconnect count at lastCheck
	lookups        map[string]bool // workers whose record is being read
}

func newPresence(timeout time.Duration) *presence {
	return &presence{timeout: timeout, lastSeen: map[string]time.Time{}, lookups: map[string]bool{}}
}

// restart records that keepalives sent before now may have been missed, which gives
// every worker a full timeout again.
func (p *presence) restart(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listeningSince = now
}

func (p *presence) touch(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastSeen[id] = time.Now()
}

func (p *presence) remove(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.lastSeen, id)
}

// checkConnection restarts all timeouts if NATS is or was disconnected, or if this process stalled.
// After a stall, keepalives may still be waiting to be read.
func (p *presence) checkConnection(nc *nats.Conn, now time.Time) {
	reconnects := nc.Stats().Reconnects
	p.mu.Lock()
	defer p.mu.Unlock()
	stalled := now.Sub(p.lastCheck) > p.timeout/3
	if reconnects != p.reconnects || !nc.IsConnected() || stalled {
		p.reconnects, p.listeningSince = reconnects, now
	}
	p.lastCheck = now
}

// listeningStart returns the time since which keepalives have been received without interruption.
func (p *presence) listeningStart() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.listeningSince
}

// isExpired reports whether a worker has exceeded the keepalive timeout. After an interruption, no
// worker expires before both the timeout and grace have passed.
func (p *presence) isExpired(id string, grace time.Duration, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return now.Sub(p.lastSeen[id]) > p.timeout && now.Sub(p.listeningSince) > max(p.timeout, grace)
}

// beginLookup reports whether no lookup of the worker is in progress. If it returns true, the
// caller must call endLookup.
func (p *presence) beginLookup(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lookups[id] {
		return false
	}
	p.lookups[id] = true
	return true
}

func (p *presence) endLookup(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.lookups, id)
}

// keepalive handles a worker's keepalive. If the worker is not cached or reports a newer revision,
// its record is read from the bucket. If that record is also missing or older, the reply makes the
// worker register again.
func (s *Service) keepalive(m *nats.Msg) {
	id := strings.TrimPrefix(m.Subject, protocol.SubjectKeepalive)
	var k protocol.Keepalive
	if err := json.Unmarshal(m.Data, &k); err != nil {
		s.log.Debug("invalid keepalive", "worker", id, "error", err)
		return
	}
	if doc := s.cache.worker(id); doc != nil {
		s.presence.touch(id)
		if k.Revision <= doc.Revision {
			return
		}
	}
	if s.presence.beginLookup(id) {
		s.wg.Go(func() {
			defer s.presence.endLookup(id)
			s.lookUp(id, k.Revision, m)
		})
	}
}

// lookUp reads a worker's record and replies to the keepalive if the worker must register again. A
// failed read is repeated at the next keepalive.
func (s *Service) lookUp(id string, revision uint64, m *nats.Msg) {
	ctx, cancel := context.WithTimeout(s.ctx, s.o.keepalive())
	defer cancel()
	doc, err := s.store.worker(ctx, id)
	if err != nil {
		s.log.Debug("failed to read worker record", "worker", id, "error", err)
		return
	}
	if doc != nil && !doc.Removed && doc.Revision >= revision {
		s.cache.apply(doc)
		s.presence.touch(id)
		return
	}
	if m.Reply == "" {
		return
	}
	body, err := json.Marshal(protocol.KeepaliveReply{Known: false})
	if err == nil {
		err = m.Respond(body)
	}
	if err != nil {
		s.log.Debug("failed to reply to keepalive", "worker", id, "error", err)
	}
}

// expire periodically removes workers that have exceeded the keepalive timeout.
func (s *Service) expire(ctx context.Context) {
	tick := time.NewTicker(s.o.KeepaliveTimeout / 15)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		now := time.Now()
		s.presence.checkConnection(s.nc, now)
		for _, doc := range s.cache.all() {
			if s.presence.isExpired(doc.ID, s.recoveryGrace(doc), now) {
				s.expireOne(ctx, doc)
			}
		}
	}
}

// recoveryGrace returns how long a worker is protected from expiry after a registry or NATS outage.
// Workers with observers get the observer grace period.
func (s *Service) recoveryGrace(doc *workerDoc) time.Duration {
	if !slices.ContainsFunc(doc.Subscriptions, func(sub protocol.Subscription) bool { return sub.Kind == protocol.KindObserve }) {
		return 0
	}
	settings := s.configuration.settings()
	return settings.ObserverGrace()
}

// expireOne removes a worker unless its record has changed, which means that another registry
// updated or removed it.
func (s *Service) expireOne(ctx context.Context, doc *workerDoc) {
	ctx, cancel := context.WithTimeout(ctx, s.o.keepalive())
	defer cancel()
	switch _, err := s.removeWorker(ctx, doc, 0); {
	case err == nil:
		s.log.Info("worker expired after keepalive timeout", "worker", doc.ID, "name", doc.Name, "timeout", s.o.KeepaliveTimeout)
	case errors.Is(err, errRevisionConflict):
	default:
		s.log.Warn("failed to remove expired worker; retrying", "worker", doc.ID, "error", err)
	}
}
