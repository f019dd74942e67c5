package staging

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// ApplyOnceField takes the once key of a message that has none from the payload field that its queue names, if any. It
// returns INVALID_ARGS if the field is missing.
func (st *Stager) ApplyOnceField(p *Publication) error {
	if p.OnceKey != "" {
		return nil
	}
	field := st.Queues.OnceField(p.Route.Queue)
	if field == "" {
		return nil
	}
	if p.OnceKey = onceKeyOf(st.document.Input(p.Message.Body), p.Message.Body, field); p.OnceKey == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "the payload has no field %q, which is the once_field of queue %s; the message was not stored: "+
			"send a JSON object with a string or an integer in that field, or set a once key", field, p.Route.Queue)
	}
	return nil
}

// onceKeyOf returns the once key in a field of a payload, or "" if that is missing. document must have parsed payload.
func onceKeyOf(document *filter.Document, payload []byte, field string) string {
	text := document.Member(field)
	if text == "" && !hasEmptyString(payload, field) {
		return ""
	}
	return clientwire.OnceKey(text)
}

// hasEmptyString reports whether payload is a JSON object whose field is "".
func hasEmptyString(payload []byte, field string) bool {
	var fields map[string]json.RawMessage
	return json.Unmarshal(filter.TrimMark(payload), &fields) == nil && string(fields[field]) == `""`
}

// isSuppressed reports whether an earlier message has had p's once key.
func (st *Stager) isSuppressed(p *Publication) bool {
	if p.OnceKey != "" && st.Admission.isRepeat(p) {
		p.OnceKey = "" // the store replies with the receipt of the original
	}
	return p.OnceKey != "" && st.Once.Has(p.Route.Queue, p.OnceKey)
}

// SuppressFollowUp reports whether an earlier message has had p's once key, and then counts p as a duplicate. Such a
// follow-up needs neither quota nor room in a commit.
func (st *Stager) SuppressFollowUp(p *Publication) bool {
	if p.OnceKey == "" || !st.Once.Has(p.Route.Queue, p.OnceKey) {
		return false
	}
	st.Queues.Count(st.Queues.GetOrCreate(p.Route.Queue), ledger.Deduplicated)
	return true
}

// checkOnce applies the once key of a publish. If that suppresses p, it arranges for the receipt and returns true.
func (st *Stager) checkOnce(p *Publication) (isSuppressed bool, _ error) {
	if err := st.ApplyPayloadFields(p); err != nil && !st.Admission.isRepeat(p) {
		return false, err
	}
	if !st.isSuppressed(p) {
		return false, nil
	}
	// As for a unique key, the receipt waits for a commit, which proves that the earlier message is stored.
	p.Message.Body, p.Message.Headers, p.Unique = nil, nil, nil
	return true, st.Ledger.PutMetadata("barrier", nil, keptPublish{st, p})
}

// storeWithOnceKey stages an admitted publish together with its new key.
func (st *Stager) storeWithOnceKey(p *Publication, q *queue.Queue) error {
	size, err := st.checkAtomic(p)
	if err != nil {
		return err
	}
	st.Shard.OnStaged(&p.Request) // before the key opens a new execution, which would then have no user
	return st.Once.Add(q.Name, p.OnceKey, &p.Message, size, func() error { return st.store(p, q, st.prepare(p, q)) })
}

// ackKept sends the receipt of a publish that is not stored, because the message holder has its unique key or once key.
func (st *Stager) ackKept(p *Publication, holder protocol.MessageID) {
	q := st.Queues.GetOrCreate(p.Route.Queue)
	st.Queues.Count(q, ledger.Deduplicated)
	p.currentStore = st.Stores.Builtin
	st.Receipts.recordDurability(p)
	st.Receipts.ack(p, broker.Receipt{Duplicate: true, ID: holder}, q.ConsumerCount())
}
