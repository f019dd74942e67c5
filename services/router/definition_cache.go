package router

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Qworkers_Definitions is this router's copy of the named queue definitions. It is refreshed from the
// registry. The registry also sends each change directly to the queue's shard and waits for the
// confirmation.
type Qworkers_Definitions struct {
	svc        *Service
	refreshNow chan struct{}

	mu       sync.Mutex
	queues   map[string]definition // by queue name
	loaded   bool                  // a full refresh has completed
	revision uint64                // highest configuration revision known to exist
}

// definition is the cached definition of one named queue.
type definition struct {
	config   *protocol.QueueDefinition // nil if the queue was removed
	revision uint64                    // revision of the configuration it came from
}

func newDefinitionCache(s *Service) *Qworkers_Definitions {
	return &Qworkers_Definitions{svc: s, refreshNow: make(chan struct{}, 1), queues: make(map[string]definition)}
}

var (
	errDefinitionsNotLoaded = protocol.Errorf(protocol.CodeUnavailable, "the router has not loaded the queue definitions yet: enqueue again")
	errDefinitionsChanged   = protocol.Errorf(protocol.CodeConflict, "queue definitions changed while they were being read")
)

// get returns the definition of a named queue. It returns NOT_FOUND if the queue is not defined,
// and UNAVAILABLE before the first refresh.
func (d *Qworkers_Definitions) Get(name string) (*protocol.QueueDefinition, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if config := d.queues[name].config; config != nil {
		return config, nil
	}
	if !d.loaded {
		return nil, errDefinitionsNotLoaded
	}
	return nil, queueNotDefinedError(name)
}

func queueNotDefinedError(name string) error {
	return protocol.Errorf(protocol.CodeNotFound, "queue %s is not defined: define it (waybill queue define %s) or list the existing queues (waybill queue ls)", name, name)
}

// run refreshes the definitions periodically until ctx ends.
func (d *Qworkers_Definitions) run(ctx context.Context) {
	for ctx.Err() == nil {
		wait := refreshInterval
		if err := d.refresh(ctx); err != nil {
			d.svc.log.Debug("failed to refresh queue definitions", "error", err)
			wait = refreshRetryDelay
		}
		t := time.NewTimer(wait)
		select {
		case <-t.C:
		case <-d.refreshNow:
		case <-ctx.Done():
		}
		t.Stop()
	}
}

// refreshSoon triggers an immediate refresh.
func (d *Qworkers_Definitions) refreshSoon() {
	select {
	case d.refreshNow <- struct{}{}:
	default:
	}
}

// handleConfigChanged triggers a refresh when the registry announces a new configuration.
func (d *Qworkers_Definitions) handleConfigChanged(m *nats.Msg) {
	var e protocol.ConfigChanged
	if err := json.Unmarshal(m.Data, &e); err != nil {
		d.svc.log.Warn("failed to decode configuration event", "error", err)
		return
	}
	d.mu.Lock()
	d.revision = max(d.revision, e.Revision)
	d.mu.Unlock()
	d.refreshSoon()
}

// refresh reads all definitions. It fails if the configuration revision changes between pages.
func (d *Qworkers_Definitions) refresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	var all protocol.DefinitionsPage
	after := ""
	for more := true; more; {
		page, err := mesh.Request[protocol.DefinitionsPage](ctx, d.svc.conn, protocol.SubjectDefinitions, protocol.DefinitionsRequest{After: after})
		if protocol.CodeOf(err) == protocol.CodeUnavailable && d.svc.workers.loaded.Load() && !d.Loaded() {
			break // the registry predates named queues
		}
		if err != nil {
			return err
		}
		if after != "" && page.Revision != all.Revision {
			return errDefinitionsChanged
		}
		all.Revision = page.Revision
		all.Queues = append(all.Queues, page.Queues...)
		if more = page.More && len(page.Queues) > 0; more {
			after = page.Queues[len(page.Queues)-1].Queue
		}
	}
	return d.applyAll(&all)
}

// applyAll applies the result of a full read. It returns an error if a newer revision is known to
// exist.
func (d *Qworkers_Definitions) applyAll(all *protocol.DefinitionsPage) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !slices.ContainsFunc(all.Queues, func(q protocol.DefinedQueue) bool { return q.Queue == protocol.DefaultQueue }) {
		all.Queues = append(all.Queues, protocol.DefinedQueue{Queue: protocol.DefaultQueue, Config: protocol.DefaultQueueDefinition()})
	}
	listed := make(map[string]bool, len(all.Queues))
	for i := range all.Queues {
		q := &all.Queues[i]
		listed[q.Queue] = true
		d.applyLocked(q.Queue, definition{config: &q.Config, revision: all.Revision})
	}
	for name := range d.queues {
		if !listed[name] {
			d.applyLocked(name, definition{revision: all.Revision})
		}
	}
	d.loaded = true
	if all.Revision < d.revision {
		return errDefinitionsChanged
	}
	return nil
}

// applyLocked stores def unless a newer definition is cached, and notifies the queue's shard of a
// change. The caller must hold d.mu.
func (d *Qworkers_Definitions) applyLocked(name string, def definition) {
	previous, known := d.queues[name]
	if known && def.revision < previous.revision {
		return
	}
	d.queues[name] = def
	if previous.config == def.config || previous.config != nil && def.config != nil && *previous.config == *def.config {
		return
	}
	d.notifyShard(name, def.config)
}

func (d *Qworkers_Definitions) notifyShard(name string, config *protocol.QueueDefinition) {
	d.svc.shardForQueue(scope.JobsQueue(name)).send(funcEvent(func(sh *shard) { sh.applyDefinition(name, config) }))
}

// apply stores a definition that the registry sent directly.
func (d *Qworkers_Definitions) apply(name string, def definition) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.revision = max(d.revision, def.revision)
	d.applyLocked(name, def)
}

// attach sends a newly opened shard the definitions of its queues.
func (d *Qworkers_Definitions) attach(at *shardRef) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, def := range d.queues {
		if def.config != nil && d.svc.shardForQueue(scope.JobsQueue(name)) == at {
			d.notifyShard(name, def.config)
		}
	}
}

// Loaded reports whether a full refresh has completed.
func (d *Qworkers_Definitions) Loaded() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.loaded
}

// shardForQueue returns the shard of a queue, or nil if the shard count is not known yet.
func (s *Service) shardForQueue(queue string) *shardRef {
	all := s.shardRefs()
	if len(all) == 0 {
		return nil
	}
	return all[shardmap.Index(queue, len(all))]
}

// Define applies a change to a named queue's definition and replies once the shard has
// applied it.
func (o *shardHandle) Define(ctx context.Context, q protocol.ShardDefineRequest) (protocol.ShardDefineReply, error) {
	if err := scope.CheckQueue(q.Queue); err != nil {
		return protocol.ShardDefineReply{}, err
	}
	if q.Config != nil {
		if err := q.Config.Validate(); err != nil {
			return protocol.ShardDefineReply{}, err
		}
	}
	if !q.Check {
		o.svc.definitions.apply(q.Queue, definition{config: q.Config, revision: q.Revision})
	}
	reply, err := queryShard(ctx, o, func(sh *shard) protocol.ShardDefineReply { return sh.countOrPurgeJobs(&q) })
	if err == nil {
		err = o.countOrPurgeRemoteJobs(ctx, &q, &reply)
	}
	return reply, err
}

// countOrPurgeJobs discards the queue's jobs in the ledger if q requests a purge, and counts the
// remaining ones.
func (sh *shard) countOrPurgeJobs(q *protocol.ShardDefineRequest) (reply protocol.ShardDefineReply) {
	at := sh.ledger.Queue(scope.JobsQueue(q.Queue))
	if at == nil {
		return reply
	}
	for e := range sh.ledger.EntriesIn(func(of *ledger.Queue) bool { return of == at }) {
		if q.Purge && !q.Check && sh.discard(e) {
			reply.Discarded++
		}
		if e.OwnerState != stateSettled {
			reply.Jobs++
		}
	}
	return reply
}
