package remote

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Import writes a message from the ledger to its queue.
func (s *queueStore) Import(i broker.Import) error {
	pub := s.publisher
	if err := pub.conn.Unavailable(); err != nil {
		return err
	}
	q, err := s.useForWrite(i.Meta.Queue)
	if err == nil {
		err = q.checkTrimEnded()
	}
	if err != nil {
		return err
	}
	x := &pendingPublish{Message: i.Message, Queue: q.queue, Done: i.Done, queues: []*queueState{q}, meta: i.Meta, isImport: true}
	spec := s.resolveSpec(q)
	x.out = driver.Outgoing{
		Kind: driver.KindPublish, Target: q.handle, Queue: q.queue, Spec: spec, KeepOrder: spec.FIFO || q.demand.FIFO || i.Segment != 0,
		Message: i.Message, Meta: &x.meta, Copy: i.Copy, Segment: uint64(i.Segment),
		Done: func(err error) { pub.post(func() { pub.onWriteResult(x, err) }) },
	}
	if err := pub.conn.Encode(&x.out); err != nil {
		return err
	}
	if err := pub.owner.pressure.admit(&x.out); err != nil {
		return err
	}
	pub.write(x)
	return nil
}

// Import returns UNSUPPORTED.
func (s *pubSubStore) Import(broker.Import) error {
	return s.owner.identity.Errorf(protocol.CodeUnsupported, "stores no messages")
}
