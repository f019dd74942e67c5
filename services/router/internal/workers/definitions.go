package workers

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Definitions is this router's copy of the definitions of the named queues, which hold jobs. It is
// refreshed from the registry. The registry also sends each change directly to the queue's shard
// and waits for the confirmation.
type Definitions struct {
	opts      *Options
	refresher refresher
	loaded    chan struct{} // closed when the first refresh has completed

	mu       sync.Mutex
	queues   map[string]definition // by queue name
	declared map[string]bool       // wire.DefinedQueue.Declared of each queue in the last full refresh
	shards   map[int]Shard         // by index; the shards that receive updates
	revision uint64                // highest configuration revision known to exist
	lastRead uint64                // revision of the last full refresh

	sent      map[Shard]uint64 // the revision whose stages each shard has received
	refreshed chan struct{}    // closed and replaced after each refresh
}

// definition is the cached definition of one named queue.
type definition struct {
	config   *protocol.QueueOptions // nil if the queue was removed
	revision uint64                 // revision of the configuration it came from
}

var (
	errDefinitionsNotLoaded = protocol.Errorf(protocol.CodeUnavailable, "the router has not loaded the queue definitions yet: enqueue again")
	errDefinitionsChanged   = protocol.Errorf(protocol.CodeConflict, "queue definitions changed while they were being read")
)

// Get returns the definition of a named queue. It returns NOT_FOUND if the queue is not defined,
// and UNAVAILABLE before the first refresh.
func (d *Definitions) Get(name string) (*protocol.QueueOptions, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if config := d.queues[name].config; config != nil {
		return config, nil
	}
	if !d.Loaded() {
		return nil, errDefinitionsNotLoaded
	}
	return nil, queueNotDefinedError(name)
}

// NamespaceOf returns the namespace of a job that names none: that of the application that has declared the named queue,
// or else the default one. Its errors are those of Get.
func (d *Definitions) NamespaceOf(name string) (string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case !d.Loaded():
		return "", errDefinitionsNotLoaded
	case d.queues[name].config == nil:
		return "", queueNotDefinedError(name)
	case d.declared[name]:
		return scope.ApplicationOf(name), nil
	default:
		return protocol.DefaultNamespace, nil
	}
}

func queueNotDefinedError(name string) error {
	return protocol.Errorf(protocol.CodeNotFound, "queue %s is not defined: define it (waybill queue define %s) or list the existing queues (waybill queue ls)", name, name)
}

// handleConfigChanged triggers a refresh when the registry announces a new configuration.
func (d *Definitions) handleConfigChanged(m *nats.Msg) {
	var e wire.ConfigChanged
	if err := json.Unmarshal(m.Data, &e); err != nil {
		d.opts.Log.Warn("failed to decode configuration event", "error", err)
		return
	}
	d.mu.Lock()
	d.revision = max(d.revision, e.Revision)
	d.mu.Unlock()
	d.refresher.trigger()
}

// refresh reads all definitions. It fails if the configuration revision changes between pages.
func (d *Definitions) refresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	d.mu.Lock()
	attached := maps.Clone(d.shards)
	d.mu.Unlock()
	var all wire.DefinitionsPage
	after := ""
	for more := true; more; {
		page, err := mesh.Call(ctx, d.opts.Conn, wire.OpDefinitions, wire.DefinitionsRequest{After: after})
		if err != nil {
			return err
		}
		if after != "" && page.Revision != all.Revision {
			return errDefinitionsChanged
		}
		if after == "" {
			all.Revision, all.Stages, all.Fenced = page.Revision, page.Stages, page.Fenced
		}
		all.Queues = append(all.Queues, page.Queues...)
		if more = page.More && len(page.Queues) > 0; more {
			after = page.Queues[len(page.Queues)-1].Queue
		}
	}
	err := d.applyAll(&all)
	d.sendStages(attached, &all)
	return err
}

// sendStages passes the stages to the shards that were attached when the read began. The ledger of a shard that was
// attached later may hold newer ones from its previous owner.
func (d *Definitions) sendStages(attached map[int]Shard, all *wire.DefinitionsPage) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for index, shard := range attached {
		if revision, found := d.sent[shard]; d.shards[index] == shard && (!found || revision < all.Revision) {
			d.sent[shard] = all.Revision
			shard.ApplyDeclarations(all)
		}
	}
	close(d.refreshed)
	d.refreshed = make(chan struct{})
}

// Await waits until the shard with the given index has received the named queues and stages of a configuration
// revision, or of a later one. It returns UNAVAILABLE if that takes longer than one read may.
func (d *Definitions) Await(ctx context.Context, index int, revision uint64) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	trigger := sync.OnceFunc(d.refresher.trigger)
	for {
		d.mu.Lock()
		d.revision = max(d.revision, revision)
		sent, refreshed := d.sent[d.shards[index]], d.refreshed
		d.mu.Unlock()
		if sent >= revision {
			return nil
		}
		trigger()
		select {
		case <-refreshed:
		case <-ctx.Done():
			return protocol.Errorf(protocol.CodeUnavailable, "the router has not read configuration revision %d from the registry yet", revision)
		}
	}
}

// applyAll applies the result of a full read. It returns an error if a newer revision is known to
// exist.
func (d *Definitions) applyAll(all *wire.DefinitionsPage) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !slices.ContainsFunc(all.Queues, func(q wire.DefinedQueue) bool { return q.Queue == protocol.DefaultQueue }) {
		all.Queues = append(all.Queues, wire.DefinedQueue{Queue: protocol.DefaultQueue, Options: wire.DefaultQueueDefinition().QueueOptions})
	}
	d.declared = make(map[string]bool, len(all.Queues))
	for i := range all.Queues {
		q := &all.Queues[i]
		d.declared[q.Queue] = q.Declared
		d.applyLocked(q.Queue, definition{config: &q.Options, revision: all.Revision})
	}
	for name := range d.queues {
		if _, isListed := d.declared[name]; !isListed {
			d.applyLocked(name, definition{revision: all.Revision})
		}
	}
	d.lastRead = all.Revision
	if !d.Loaded() {
		close(d.loaded)
	}
	if all.Revision < d.revision {
		return errDefinitionsChanged
	}
	return nil
}

// applyLocked stores def unless a newer definition is cached, and notifies the queue's shard of a
// change. The caller must hold d.mu.
func (d *Definitions) applyLocked(name string, def definition) {
	previous, known := d.queues[name]
	if known && def.revision < previous.revision {
		return
	}
	d.queues[name] = def
	if previous.config == def.config || previous.config != nil && def.config != nil && *previous.config == *def.config {
		return
	}
	if shard := d.shards[d.shardIndex(name)]; shard != nil {
		shard.ApplyDefinition(name, def.config)
	}
}

// Loaded reports whether a full refresh has completed.
func (d *Definitions) Loaded() bool {
	select {
	case <-d.loaded:
		return true
	default:
		return false
	}
}

// LoadedRevision returns the configuration revision of the last full refresh, or 0.
func (d *Definitions) LoadedRevision() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lastRead
}

// Apply stores a definition that the registry sent directly. A nil definition removes the queue.
func (d *Definitions) Apply(name string, queue *protocol.QueueOptions, revision uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.revision = max(d.revision, revision)
	d.applyLocked(name, definition{config: queue, revision: revision})
}

func (d *Definitions) shardIndex(name string) int {
	return shardmap.Index(scope.JobsQueue(name), d.opts.ShardCount())
}

// attach sends a shard the definitions of its queues and registers it for updates.
func (d *Definitions) attach(index int, shard Shard) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.shards[index] = shard
	d.refresher.trigger() // for the stages
	for name, def := range d.queues {
		if def.config != nil && d.shardIndex(name) == index {
			shard.ApplyDefinition(name, def.config)
		}
	}
}

func (d *Definitions) detach(index int, shard Shard) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.sent, shard)
	if d.shards[index] == shard {
		delete(d.shards, index)
	}
}
