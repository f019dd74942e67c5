package registry

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// register stores a worker's complete set of subscriptions and functions. It returns once the
// record is stored and the routers have applied its topic subscriptions. A registration that is
// older than the stored one returns CONFLICT.
func (s *Service) register(ctx context.Context, h protocol.RegisterRequest) (protocol.RegisterReply, error) {
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	if err := s.checkSources(&h); err != nil {
		return protocol.RegisterReply{}, err
	}
	doc := s.cache.worker(h.WorkerID)
	for {
		if s.cache.isDeregistered(h.WorkerID, h.Revision) {
			return protocol.RegisterReply{}, staleRegistrationError(&h)
		}
		next, refused, err := s.buildRecord(ctx, &h, doc)
		if err != nil {
			return protocol.RegisterReply{}, err
		}
		err = s.store.put(ctx, next)
		if err == nil && s.cache.isDeregistered(h.WorkerID, h.Revision) {
			_, err = s.removeWorker(ctx, next, h.Revision)
			return protocol.RegisterReply{}, errors.Join(staleRegistrationError(&h), err)
		}
		if err == nil {
			s.announce(next)
			s.queueFeedEvents(doc, next)
			err = s.confirm(ctx, doc, next)
			s.releaseIDs(ctx, doc, next)
			warnings := slices.Concat(s.cache.optionWarnings(&next.Worker), orderWarnings(&next.Worker), next.brokerWarnings, inactiveWarnings(&next.Worker))
			r := registerReply(&next.Worker, s.o.keepalive(), warnings)
			r.Refused = refused
			return r, err
		}
		if !errors.Is(err, errRevisionConflict) {
			return protocol.RegisterReply{}, err
		}
		if doc, err = s.store.worker(ctx, h.WorkerID); err != nil {
			return protocol.RegisterReply{}, err
		}
	}
}

func staleRegistrationError(h *protocol.RegisterRequest) error {
	return protocol.Errorf(protocol.CodeConflict, "registration %d of worker %s arrived after its deregistration: register with a higher revision", h.Revision, h.WorkerID)
}

// buildRecord returns the new record for a registration, and the refused subscriptions. For a new
// worker, before is nil. It stores the queue options first, because a stored record implies that
// its options have been merged.
func (s *Service) buildRecord(ctx context.Context, h *protocol.RegisterRequest, before *workerDoc) (*workerDoc, []protocol.RefusedSubscription, error) {
	next := &workerDoc{}
	var worker *protocol.Worker
	var revision uint64
	if before != nil {
		next.Header, revision = before.Header, before.KVRevision
		if !before.Removed {
			worker = &before.Worker
		}
	}
	if worker != nil && worker.Revision > h.Revision {
		return nil, nil, protocol.Errorf(protocol.CodeConflict, "registration %d of worker %s is older than the stored revision %d: send the latest registration", h.Revision, h.WorkerID, worker.Revision)
	}
	now := time.Now().UTC()
	var err error
	configured := s.configuration.state().config()
	if next.Worker, err = buildWorker(h, worker, now); err != nil {
		return nil, nil, err
	}
	next.KVRevision = revision
	settings := configured.Settings(0)
	for i := range next.Subscriptions {
		if sub := &next.Subscriptions[i]; sub.TimeoutDefault {
			sub.TimeoutMs = settings.Observers.ActivationTimeoutMs
		}
	}
	if next.brokerWarnings, err = s.validateWorker(ctx, &next.Worker, now); err != nil {
		return nil, nil, err
	}
	refused, err := s.reserveIDs(ctx, before, &next.Worker)
	if err != nil {
		return nil, nil, err
	}
	conflicts, err := optionMerger{store: s.store, cache: s.cache, worker: &next.Worker}.mergeAll(ctx, now)
	return next, append(refused, conflicts...), err
}

// deregister removes a worker. An unknown worker is not an error. Routers that do not confirm the
// removal in time detect it later.
func (s *Service) deregister(ctx context.Context, b protocol.DeregisterRequest) (protocol.Empty, error) {
	if err := scope.CheckToken(b.WorkerID); err != nil {
		return protocol.Empty{}, err
	}
	s.cache.recordDeregistration(b.WorkerID, b.Revision)
	for {
		doc, err := s.store.worker(ctx, b.WorkerID)
		if err != nil {
			return protocol.Empty{}, err
		}
		if doc == nil {
			doc = &workerDoc{Worker: protocol.Worker{ID: b.WorkerID}}
		}
		if doc.Removed || doc.KVRevision == 0 && b.Revision == 0 {
			s.presence.remove(b.WorkerID)
			return protocol.Empty{}, nil
		}
		end, err := s.removeWorker(ctx, doc, b.Revision)
		switch {
		case errors.Is(err, errRevisionConflict):
			continue
		case err != nil:
			return protocol.Empty{}, err
		}
		s.confirmRemoval(ctx, doc, end)
		return protocol.Empty{}, nil
	}
}

func (s *Service) confirmRemoval(ctx context.Context, doc, end *workerDoc) {
	ctx, cancel := context.WithTimeout(ctx, deregisterTimeout)
	defer cancel()
	if err := s.confirm(ctx, doc, end); err != nil {
		s.log.Debug("failed to confirm worker removal", "worker", doc.ID, "error", err)
	}
}

// removeWorker marks a worker's record as removed and then purges it. The marker's revision orders
// the removal among the worker's other changes. If the worker deregistered, left is its last
// registration revision. It returns errRevisionConflict if doc is stale.
func (s *Service) removeWorker(ctx context.Context, doc *workerDoc, left uint64) (*workerDoc, error) {
	end := &workerDoc{Header: doc.Header, Worker: doc.Worker, LastRegistration: left}
	end.Removed, end.Subscriptions, end.Functions = true, nil, nil
	if err := s.store.put(ctx, end); err != nil {
		return nil, err
	}
	s.announce(end)
	s.queueFeedEvents(doc, end)
	s.purgeRecord(ctx, end)
	s.releaseIDs(ctx, doc, end)
	return end, nil
}

// purgeRecord purges a record that is marked as removed. If that fails, the next full read of the
// bucket purges it.
func (s *Service) purgeRecord(ctx context.Context, end *workerDoc) {
	if err := s.store.remove(ctx, end); err != nil {
		s.log.Debug("failed to purge record of removed worker", "worker", end.ID, "error", err)
	}
}

// updatePresence treats a record as a keepalive, or stops tracking the worker if it was removed.
func (s *Service) updatePresence(doc *workerDoc) {
	if doc.Removed {
		s.presence.remove(doc.ID)
		s.confirmed.remove(doc.ID)
		return
	}
	s.presence.touch(doc.ID)
}

// announce caches a stored record and publishes the change.
func (s *Service) announce(doc *workerDoc) {
	s.cache.apply(doc)
	s.updatePresence(doc)
	body, err := json.Marshal(s.changeEvent(doc))
	if err == nil {
		err = s.nc.Publish(protocol.SubjectWorkerChanged, body)
	}
	if err != nil { // routers also reread the records themselves
		s.log.Warn("failed to announce worker change", "worker", doc.ID, "error", err)
	}
}

// handleWorkerChanged applies a removal that another registry announced. The record may be purged
// before this registry's watch sees it.
func (s *Service) handleWorkerChanged(m *nats.Msg) {
	var changed protocol.WorkerChanged
	if err := json.Unmarshal(m.Data, &changed); err != nil || !changed.Worker.Removed {
		return
	}
	if doc := (&workerDoc{Worker: changed.Worker}); s.cache.apply(doc) {
		s.updatePresence(doc)
	}
}

// changeEvent returns the event that notifies routers of a record. It includes the settings,
// because the handling of the worker's queues depends on the settings at the time of the change.
func (s *Service) changeEvent(doc *workerDoc) protocol.WorkerChanged {
	settings := s.configuration.settings()
	return protocol.WorkerChanged{Worker: doc.Worker, Settings: &settings}
}
