package client

import (
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

func lastToken(subject string) string { return subject[strings.LastIndexByte(subject, '.')+1:] }

// receive dispatches each delivery in a frame (a batch in one NATS message) to its worker. It never
// blocks.
func (p *session) receive(msg *nats.Msg) {
	shard, _, ok := clientwire.SplitOutcome(msg.Reply)
	if !ok {
		p.c.log.Warn("ignoring deliveries without a valid reply subject for their outcomes", "subject", msg.Subject)
		return
	}
	prefix := clientwire.SubjectOutcome + shard + "."
	epoch, all := frame.Deliveries(msg.Data)
	var w *Worker
	subscription := "" // the subscription id of w
	for d, err := range all {
		if err != nil {
			p.c.log.Warn("ignoring malformed delivery frame", "shard", shard, "error", err)
			return
		}
		if d.Subscription != subscription {
			subscription = d.Subscription
			w = p.workerOf(subscription)
		}
		key := prefix + string(d.Token)
		if w == nil {
			p.replyNoResponders(key)
		} else if j := w.begin(key, shard, epoch); j != nil {
			if w.fifo.Load() != d.FIFO && (d.FIFO || !w.spec.AllExecutions) {
				w.fifo.Store(d.FIFO)
			}
			w.submit(newDelivery(w, d, j))
		}
	}
}

// workerOf returns the worker of a subscription. It returns nil until the registry's reply with the
// subscription id has been applied.
func (p *session) workerOf(subscription string) *Worker {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.subscriptions[subscription]
}

// replyNoResponders sends the status that NATS sends for a subject without subscribers, which makes
// the router redeliver the message.
func (p *session) replyNoResponders(reply string) {
	if _, _, ok := clientwire.SplitOutcome(reply); !ok {
		return // not sent by a router
	}
	msg := nats.Msg{Subject: reply, Header: nats.Header{protocol.HeaderStatus: {protocol.StatusNoResponders}}}
	_ = p.c.nc.PublishMsg(&msg) // on failure, the router redelivers the message later
}
