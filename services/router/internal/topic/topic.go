package topic

import (
	"iter"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// Topic lists the queues that are bound to a topic. They are all in the same shard, so a publish is
// one ledger record regardless of their number. The slices are replaced, never modified, because
// pending publishes reference them.
type Topic struct {
	Queues []*queue.Queue
	Copies []broker.Copy // one per queue; used if no queue filters, delays or groups the publish
}

// Lookup returns the named topic, or nil if no queue receives it.
func (b *Bindings) Lookup(name string) *Topic { return b.byTopic[name] }

// Topics iterates over the topics that at least one queue receives.
func (b *Bindings) Topics() iter.Seq[*Topic] { return maps.Values(b.byTopic) }

// addToTopic adds q to its topic and binds it on its broker.
func (b *Bindings) addToTopic(q *queue.Queue) {
	t := b.byTopic[q.Topic()]
	if t == nil {
		t = &Topic{}
		b.byTopic[q.Topic()] = t
	}
	t.Queues = append(slices.Clip(t.Queues), q)
	t.Copies = append(slices.Clip(t.Copies), broker.Copy{Queue: q.Name})
	b.bindRemote(q)
	b.Shard.OnBound(q)
}

// removeFromTopic removes q from its topic's list of queues.
func (b *Bindings) removeFromTopic(q *queue.Queue) {
	t := b.byTopic[q.Topic()]
	i := slices.Index(t.Queues, q)
	t.Queues = slices.Delete(slices.Clone(t.Queues), i, i+1)
	t.Copies = slices.Delete(slices.Clone(t.Copies), i, i+1)
	if len(t.Queues) == 0 {
		delete(b.byTopic, q.Topic())
	}
}
