package router

import (
	"cmp"
	"encoding/json"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Limits are quotas on publishes. Zero means unlimited. Messages that were already accepted are
// delivered, retried and dead-lettered regardless of the limits.
type Limits struct {
	QueueMessages int64 // ready and in-flight messages in one queue
	QueueBytes    int64 // header and payload bytes in one queue
	TotalMessages int64 // ready, delayed and dead messages in the whole mesh
	TotalBytes    int64
}

// admitPublish returns QUOTA_EXCEEDED if a publish to the given queues exceeds a quota. A repeat of
// a stored publish is always admitted: it stores nothing, and a refusal would wrongly report that
// the message was not stored.
func (sh *shard) admitPublish(p *publication, to ...*queue) error {
	err := sh.checkQuotas(p, to)
	if err == nil || p.Dedup == "" {
		return err
	}
	repeat := broker.Publish{Queue: p.Route.Queue, Topic: p.Route.Topic, Dedup: p.Dedup}
	if sh.dedupStore(repeat, sh.store).IsDuplicate(repeat) {
		return nil
	}
	return err
}

func (sh *shard) checkQuotas(p *publication, to []*queue) error {
	var stored, cost protocol.Usage
	var copies int64 // to be stored in the ledger
	for _, q := range to {
		if err := sh.checkQueueLimits(q, p.Size); err != nil {
			return err
		}
		stored = stored.Add(sh.env.quotas.Reported(q.name))
		if q.publishStore(p.Due) == broker.Store(sh.store) {
			copies++
			stored, cost = stored.Add(ledger.EstimateUsage(q.storedSize())), ledger.EstimateUsage(copies, p.Size)
		}
	}
	if err := sh.usage.Admit(cmp.Or(p.Route.Queue, p.Route.Topic), stored, cost); err != nil {
		return err
	}
	return sh.checkMeshLimits(int64(len(to)), p.Size)
}

func (sh *shard) checkQueueLimits(q *queue, size int64) error {
	lim := sh.env.opts.Limits
	messages, bytes := q.storedSize()
	if lim.QueueMessages > 0 && q.isRemote() {
		messages += sh.remoteDepth(q) - q.staged
	}
	if lim.QueueMessages > 0 && messages >= lim.QueueMessages {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "queue %s has reached its limit with %d messages: start a worker for it, or raise limits.queue_messages", q.name, messages)
	}
	if lim.QueueBytes > 0 && bytes+size > lim.QueueBytes {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "queue %s holds %d bytes, and the message would exceed its limit of %d: start a worker for it, or raise limits.queue_bytes", q.name, bytes, lim.QueueBytes)
	}
	if q.depth != nil {
		q.depth.admit()
	}
	return nil
}

// remoteDepth estimates the depth of a remote queue and starts a poll if one is due.
func (sh *shard) remoteDepth(q *queue) int64 {
	if q.depth == nil {
		q.depth = &depthEstimate{}
	}
	e := q.depth
	if e.startPoll(sh.now, q.staged) {
		sh.queryDepth(q.remote(), q.name, func(d driver.Depth, err error) {
			e.finishPoll(sh.now, d.Ready+int64(q.remoteEntryCount()), err)
		})
	}
	return e.messages
}

// checkMeshLimits returns QUOTA_EXCEEDED if n messages that share one body of size bytes exceed a
// mesh-wide limit.
func (sh *shard) checkMeshLimits(n, size int64) error {
	if err := sh.env.reserve.admit(size); err != nil {
		return err
	}
	lim := sh.env.opts.Limits
	if lim.TotalMessages == 0 && lim.TotalBytes == 0 {
		return nil
	}
	messages, bytes := sh.env.meshLoad()
	if lim.TotalMessages > 0 && messages+n > lim.TotalMessages {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "the mesh has reached its limit with %d messages: check `waybill queue ls`, or raise limits.total_messages", messages)
	}
	if lim.TotalBytes > 0 && bytes+size > lim.TotalBytes {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "the mesh holds %d bytes, and the message would exceed its limit of %d: check `waybill queue ls`, or raise limits.total_bytes", bytes, lim.TotalBytes)
	}
	return nil
}

// ratio returns the used fraction of a limit, or 0 if there is no limit.
func Qlimits_Ratio(used, limit int64) float64 {
	if limit <= 0 {
		return 0
	}
	return float64(used) / float64(limit)
}

// limitGauges returns the used fraction of each limit by gauge name. The arguments are the
// fractions of the fullest queue.
func (s *Service) limitGauges(queue, queueBytes float64) map[string]float64 {
	messages, bytes := s.meshLoad()
	return map[string]float64{
		"queue_messages_ratio": queue, "queue_bytes_ratio": queueBytes,
		"total_messages_ratio": Qlimits_Ratio(messages, s.opts.Limits.TotalMessages), "total_bytes_ratio": Qlimits_Ratio(bytes, s.opts.Limits.TotalBytes),
	}
}

// peerLoads holds the latest load report of each other instance in the mesh.
type peerLoads struct {
	mu    sync.Mutex
	loads map[string]peerLoad
}

type peerLoad struct {
	load       protocol.Load
	receivedAt time.Time
}

// peerLoadTTL is how long a load report stays valid. After that time, a silent instance's ledgers
// have new owners.
const peerLoadTTL = 15 * time.Second

// receiveLoad records the load report of another instance.
func (s *Service) receiveLoad(m *nats.Msg) {
	var load protocol.Load
	if json.Unmarshal(m.Data, &load) != nil || load.Service == serviceName && load.Instance == s.opts.Instance {
		return
	}
	s.peers.record(load)
	s.quotas.Report(load)
}

func (p *peerLoads) record(load protocol.Load) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.loads == nil {
		p.loads = make(map[string]peerLoad)
	}
	p.loads[load.Service+"/"+load.Instance] = peerLoad{load, time.Now()}
}

// sum returns the total load of the other instances.
func (p *peerLoads) sum() (messages, bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, x := range p.loads {
		switch {
		case time.Since(x.receivedAt) > peerLoadTTL:
			delete(p.loads, key)
		default:
			messages += x.load.Messages
			bytes += x.load.Bytes
		}
	}
	return messages, bytes
}

// ownLoad returns the messages and bytes in this router's shards.
func (s *Service) ownLoad() protocol.Load {
	load := protocol.Load{Service: serviceName, Instance: s.opts.Instance}
	for _, ref := range s.shardRefs() {
		if o := ref.owned.Load(); o != nil {
			load.Messages += o.shard.liveEntries.Load()
			load.Bytes += o.shard.liveBytes.Load()
		}
	}
	return load
}

// meshLoad returns the messages and bytes in the whole mesh, based on the latest load reports.
func (s *Service) meshLoad() (messages, bytes int64) {
	own := s.ownLoad()
	messages, bytes = s.peers.sum()
	return messages + own.Messages, bytes + own.Bytes
}

// publishLoad publishes this router's load report.
func (s *Service) publishLoad() {
	load := s.ownLoad()
	load.MemoryLimit, load.Shards = s.opts.MemoryLimit, map[string]protocol.ShardLoad{}
	for _, ref := range s.shardRefs() {
		if o := ref.owned.Load(); o != nil {
			load.Shards[ref.name] = protocol.ShardLoad{Usage: o.shard.usage.Usage()}
		}
	}
	body, err := json.Marshal(load)
	if err == nil {
		err = s.conn.Publish(protocol.SubjectLoad, body)
	}
	if err != nil {
		s.log.Debug("failed to publish load report", "error", err)
	}
}
