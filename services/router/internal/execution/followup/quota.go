package followup

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/execution/room"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// assignUser sets the user who is charged for b, and returns the Publisher and Owner of its follow-ups. That is the user
// of the execution, because a worker can serve several tenants.
func (em *Emitter) assignUser(b *batch) (publisher string, owner uint32) {
	if b.Worker != nil {
		if user, _ := clientwire.SplitWorker(b.Worker.ID); user != protocol.LocalUser {
			publisher = user
		}
	}
	b.User = publisher
	if em.Stager.Admission.Limits.PerUser {
		b.User = cmp.Or(em.Executions.UserOf(scope.ExecutionOf(b.Queue.Name)), publisher)
	}
	if b.User != publisher {
		owner = message.PublisherHash(b.User)
	}
	return publisher, owner
}

// changeOf estimates how b changes the usage of its execution.
func (em *Emitter) changeOf(b *batch) room.Change {
	consumed, _ := em.Joins.Consumed(b.Entry)
	c := room.Change{Records: wire.Usage{}.Sub(consumed)}
	if !stores.IsRemote(b.Entry) {
		c.Messages.Storage = -int64(b.Entry.Size)
	}
	if b.ResultBytes > 0 {
		c.Records = c.Records.Add(ledger.RecordResult.EstimateUsage(b.ResultBytes))
	}
	for _, p := range b.messages {
		if isHeld(p) {
			c.Records = c.Records.Add(ledger.RecordHeld.EstimateUsage(p.Size))
		} else {
			c.Messages = c.Messages.Add(ledger.EstimateUsage(1, p.Size))
		}
		if p.OnceKey != "" {
			c.Records = c.Records.Add(ledger.RecordOnce.EstimateUsage(0))
		}
		if p.Wait != nil {
			for range p.Wait.Names {
				c.Records = c.Records.Add(ledger.RecordWait.EstimateUsage(0))
			}
		}
	}
	return c
}

// admit returns QUOTA_EXCEEDED if b must wait for room.
func (em *Emitter) admit(b *batch) error {
	if b.change.Records.Memory > 0 {
		em.Executions.Meter.Schedule(b.Queue.Name)
	}
	_, isJoinMessage := em.Joins.Consumed(b.Entry)
	growth := b.change.Messages.Add(b.change.Records).Add(ledger.EstimateUsage(-1, 0))
	if (isJoinMessage || b.Count == 0) && growth.Memory <= 0 && growth.Storage <= 0 {
		return nil
	}
	endsRun := b.Count == 0 && b.Queue.Membership(b.Entry).IsOutput // its result becomes history, and the rest is freed
	if !endsRun {
		if err := em.Executions.Room.Admit(b.Queue, b.change); err != nil {
			return err
		}
	}
	b.HasRoom = em.Executions.Room.CountsMessages(b.Queue)
	return em.Stager.AdmitFollowUps(&b.FollowUps)
}
