package followup

import (
	"cmp"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// An execution that began at format level 4 has no outbox. Its follow-ups for remote brokers are written and confirmed
// before the commit, so a crash can duplicate them.

// storeRemote starts the writes of the given follow-ups. A broker can refuse one write and accept the next, so those of
// one message group are written one at a time. A repeated write keeps its message id, by which a second copy is
// recognized on delivery.
func (em *Emitter) storeRemote(b *batch, indexes []int) (err error) {
	var chains [][]int
	byGroup := make(map[[2]string]int) // index of the chain, by queue and group
	for _, i := range indexes {
		p := b.messages[i]
		q, key := em.Queues.GetOrCreate(p.Route.Queue), [2]string{p.Route.Queue, p.Message.Group}
		if q.Policy.Serial.Value {
			key[1] = ""
		}
		if n, found := byGroup[key]; found && (q.IsFIFO() || p.Message.Group != "") {
			chains[n] = append(chains[n], i)
		} else {
			byGroup[key], chains = len(chains), append(chains, []int{i})
		}
	}
	for _, chain := range chains {
		if b.err == nil {
			em.write(b, chain)
		}
	}
	if b.unconfirmed == 0 {
		err, b.err = b.err, nil
	}
	return err
}

// write writes the first follow-up of a chain, and the next one when that is confirmed.
func (em *Emitter) write(b *batch, chain []int) {
	done := func(err error) { // a store can call this before it returns
		if b.err = cmp.Or(b.err, err); err == nil {
			b.messages[chain[0]] = nil
		}
		if len(chain) > 1 && b.err == nil && em.canWrite(b, chain[1]) {
			em.write(b, chain[1:])
		}
		em.confirmed(b)
	}
	b.unconfirmed++
	if err := em.Stager.StoreFollowUp(b.messages[chain[0]], done); err != nil {
		done(err)
	}
	b.hasStarted = b.hasStarted || b.err == nil
}

// canWrite reports whether a follow-up can still go straight to a remote broker. If not, advance takes over.
func (em *Emitter) canWrite(b *batch, i int) bool {
	if !b.IsValid() || em.Executions.IsPurged(b.Queue.Name) || em.Stager.MustWait(&b.FollowUps) {
		return false
	}
	_, isRemote, err := em.Stager.CheckFollowUp(b.messages[i])
	return isRemote && err == nil
}

// checkFeatures returns UNSUPPORTED if b needs an exact execution and has none.
func (em *Emitter) checkFeatures(b *batch) error {
	if !b.hasJoins && !b.HasOnceKeys {
		return nil
	}
	return em.Executions.RequireExact(scope.ExecutionOf(b.Queue.Name), "joins and once keys")
}
