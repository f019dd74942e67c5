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
)

// Limits bound what may be published; 0 is no limit. They never stop what was
// accepted: it is handled, retried and dead-lettered also beyond them.
type Limits struct {
	QueueMessages int64 // in one queue, ready or in a worker's hands
	QueueBytes    int64 // of their headers and payloads
	TotalMessages int64 // in the whole mesh: ready, waiting and dead
	TotalBytes    int64
}

// admits returns QUOTA_EXCEEDED if a publish to the given queues exceeds a quota.
// A repeat of a stored publish is always admitted: it stores nothing, and a refusal
// would wrongly report that the message was not stored.
func (l *shard) admits(p *publication, to ...*queue) error {
	err := l.checkQuotas(p, to)
	if err == nil || p.dedup == "" {
		return err
	}
	repeat := broker.Publish{Queue: p.route.queue, Topic: p.route.topic, Dedup: p.dedup}
	if remembers(l.remembering(repeat, l.store), repeat) {
		return nil
	}
	return err
}

func (l *shard) checkQuotas(p *publication, to []*queue) error {
	var held, cost protocol.Usage
	var copies int64 // to be stored in the ledger
	for _, q := range to {
		if err := l.queueAdmits(q, p.size); err != nil {
			return err
		}
		held = held.Add(l.s.quotas.Reported(q.name))
		if q.storeOfPublish(p.due) == broker.Store(l.store) {
			copies++
			held, cost = held.Add(ledger.UsageOf(q.live())), ledger.UsageOf(copies, p.size)
		}
	}
	if err := l.usage.Admit(cmp.Or(p.route.queue, p.route.topic), held, cost); err != nil {
		return err
	}
	return l.meshAdmits(int64(len(to)), p.size)
}

func (l *shard) queueAdmits(q *queue, size int64) error {
	lim := l.s.o.Limits
	messages, bytes := q.live()
	if lim.QueueMessages > 0 && q.isRemote() {
		messages += l.remoteDepth(q) - q.staged
	}
	if lim.QueueMessages > 0 && messages >= lim.QueueMessages {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "the queue %s holds %d messages, its limit: start a worker for it, or raise limits.queue_messages", q.name, messages)
	}
	if lim.QueueBytes > 0 && bytes+size > lim.QueueBytes {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "the queue %s holds %d bytes of %d: start a worker for it, or raise limits.queue_bytes", q.name, bytes, lim.QueueBytes)
	}
	if q.sighted != nil {
		q.sighted.admit()
	}
	return nil
}

// remoteDepth estimates the depth of a remote queue and starts a poll if one is due.
func (l *shard) remoteDepth(q *queue) int64 {
	if q.sighted == nil {
		q.sighted = &depthEstimate{}
	}
	e := q.sighted
	if e.startPoll(l.now, q.staged) {
		l.lookAt(q.remote(), q.name, func(d broker.Depth, err error) {
			e.finishPoll(l.now, d.Ready+int64(q.far()), err)
		})
	}
	return e.messages
}

// meshAdmits refuses n messages that have one body.
func (l *shard) meshAdmits(n, size int64) error {
	if err := l.s.space.admits(size); err != nil {
		return err
	}
	lim := l.s.o.Limits
	if lim.TotalMessages == 0 && lim.TotalBytes == 0 {
		return nil
	}
	messages, bytes := l.s.load()
	if lim.TotalMessages > 0 && messages+n > lim.TotalMessages {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "the mesh holds %d messages, its limit: look at `waybill queue ls`, or raise limits.total_messages", messages)
	}
	if lim.TotalBytes > 0 && bytes+size > lim.TotalBytes {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "the mesh holds %d bytes of %d: look at `waybill queue ls`, or raise limits.total_bytes", bytes, lim.TotalBytes)
	}
	return nil
}

// ratio is how much of a limit is used; 0 if there is none.
func ratio(used, limit int64) float64 {
	if limit <= 0 {
		return 0
	}
	return float64(used) / float64(limit)
}

// fullness is how much of the limits is used, by the name of their gauge: of one
// queue's by the fullest, and of those of the whole mesh as far as it is known here.
func (s *Service) fullness(queue, queueBytes float64) map[string]float64 {
	messages, bytes := s.load()
	return map[string]float64{
		"queue_messages_ratio": queue, "queue_bytes_ratio": queueBytes,
		"total_messages_ratio": ratio(messages, s.o.Limits.TotalMessages), "total_bytes_ratio": ratio(bytes, s.o.Limits.TotalBytes),
	}
}

// peers are the loads of the mesh's other instances, as they last told.
type peers struct {
	mu    sync.Mutex
	loads map[string]peer
}

type peer struct {
	load protocol.Load
	at   time.Time
}

// peerSilence is after how long what an instance told is not believed any
// more: its ledgers have other owners by then.
const peerSilence = 15 * time.Second

// receiveLoad records the load report of another instance.
func (s *Service) receiveLoad(m *nats.Msg) {
	var load protocol.Load
	if json.Unmarshal(m.Data, &load) != nil || load.Service == serviceName && load.Instance == s.o.Instance {
		return
	}
	s.peers.record(load)
	s.quotas.Report(load)
}

func (p *peers) record(load protocol.Load) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.loads == nil {
		p.loads = make(map[string]peer)
	}
	p.loads[load.Service+"/"+load.Instance] = peer{load, time.Now()}
}

// sum returns the total load of the other instances.
func (p *peers) sum() (messages, bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, x := range p.loads {
		switch {
		case time.Since(x.at) > peerSilence:
			delete(p.loads, key)
		default:
			messages += x.load.Messages
			bytes += x.load.Bytes
		}
	}
	return messages, bytes
}

// ownLoad is what this instance's lanes hold.
func (s *Service) ownLoad() protocol.Load {
	load := protocol.Load{Service: serviceName, Instance: s.o.Instance}
	for _, at := range s.slots() {
		if o := at.current.Load(); o != nil {
			load.Messages += o.shard.entries.Load()
			load.Bytes += o.shard.bytes.Load()
		}
	}
	return load
}

// load is what the whole mesh holds, as far as it is known here.
func (s *Service) load() (messages, bytes int64) {
	own := s.ownLoad()
	messages, bytes = s.peers.sum()
	return messages + own.Messages, bytes + own.Bytes
}

// tellLoad publishes ownLoad.
func (s *Service) tellLoad() {
	load := s.ownLoad()
	load.MemoryLimit, load.Shards = s.o.MemoryLimit, map[string]protocol.ShardLoad{}
	for _, at := range s.slots() {
		if o := at.current.Load(); o != nil {
			load.Shards[at.name] = protocol.ShardLoad{Usage: o.shard.usage.Usage()}
		}
	}
	body, err := json.Marshal(load)
	if err == nil {
		err = s.bulk.Publish(protocol.SubjectLoad, body)
	}
	if err != nil {
		s.log.Debug("the load could not be told", "error", err)
	}
}
