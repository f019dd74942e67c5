package router

import (
	"cmp"
	"encoding/json"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// optionsKeyPrefix prefixes the ledger metadata entry with a queue's options. The shard needs its
// own copy because after a failover the remaining subscribers may carry only older copies, or there
// may be no subscriber.
const optionsKeyPrefix = "options/"

// noOptions is shared by all queues on which no subscriber has set an option.
var noOptions protocol.QueueOptions

// resolvePolicy fills unset options from the defaults of the queue's broker.
func resolvePolicy(o protocol.QueueOptions, d driver.Defaults) policy {
	if o.Type == "" && d.FIFO {
		o.Type, o.Serial = protocol.TypeFIFO, o.GroupField == ""
	}
	return policy{
		maxRetries: cmp.Or(o.MaxRetries, d.MaxRetries), backoffMs: cmp.Or(o.BackoffMs, protocol.DefaultBackoffMs),
		fifo: o.Type == protocol.TypeFIFO, onDeadLetter: o.OnDeadLetter, maxPriority: o.MaxPriority,
		Tuning: protocol.Tuning{BackoffType: o.BackoffType, DelayMs: o.DelayMs, Serial: o.Serial, GroupField: o.GroupField},
	}
}

// applyOptions derives the queue's policy from its options and its current broker.
func (q *queue) applyOptions() { q.setPolicy(resolvePolicy(*q.options, q.defaults())) }

// adoptOptions replaces and persists the queue's options if o is newer.
func (q *queue) adoptOptions(o protocol.QueueOptions) {
	if !o.UpdatedAt.After(q.options.UpdatedAt) {
		return
	}
	q.options = &o
	q.persistOptions()
	for _, c := range q.consumers {
		c.applyDefaults()
	}
}

// clearOptions drops the options of a queue that is being deleted.
func (q *queue) clearOptions() {
	if q.options != &noOptions {
		q.options = &noOptions
		q.persistOptions()
	}
}

func (q *queue) persistOptions() {
	if q.kind == scope.KindListener { // its only subscriber always carries the current options
		return
	}
	var value []byte // nil deletes the entry
	var err error
	if q.options != &noOptions {
		value, err = json.Marshal(q.options)
	}
	if err == nil {
		err = q.shard.ledger.PutMetadata(optionsKeyPrefix+q.name, value, nil)
	}
	if err != nil {
		q.shard.env.log.Error("failed to persist queue options", "queue", q.name, "error", err)
	}
}

// restoreOptions loads the persisted options and returns their queues. The caller applies the options after
// it has replayed the queues' messages.
func restoreOptions(sh *shard) []*queue {
	var restored []*queue
	for key, value := range sh.ledger.AllMetadata() {
		name, found := strings.CutPrefix(key, optionsKeyPrefix)
		if !found {
			continue
		}
		var o protocol.QueueOptions
		if err := json.Unmarshal(value, &o); err != nil {
			sh.env.log.Error("failed to read queue options", "queue", name, "error", err)
			continue
		}
		q, p := sh.getOrCreateQueue(name), defaultPolicy
		p.Tuning = resolvePolicy(o, q.defaults()).Tuning // setPolicy would unblock groups if Serial appeared to change
		q.options, q.policy = &o, &p
		restored = append(restored, q)
	}
	return restored
}
