package move

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// countedPrefix starts the key of a metadata entry that marks a dead letter as counted. The entry exists while the
// dead letter is moving between a broker and the dlq service, so that a repetition does not count it again.
const countedPrefix = "moved-dead-letter/"

// countOnce increments a counter of the queue and returns true, unless the dead letter ref is marked as counted.
func (mv *Mover) countOnce(name, ref string, c ledger.Counter) (bool, error) {
	if mv.Ledger.Metadata(countedPrefix+ref) != nil {
		return false, nil
	}
	if err := mv.Ledger.PutMetadata(countedPrefix+ref, []byte{1}, nil); err != nil {
		return false, err
	}
	mv.Ledger.CountWith(&ledger.Queue{Name: name}, c)
	return true, nil
}

// forget deletes the marks of dead letters that have left their source.
func (mv *Mover) forget(ctx context.Context, refs []string) error {
	return mv.commit(ctx, func() (err error) {
		for _, ref := range refs {
			err = cmp.Or(err, mv.Ledger.PutMetadata(countedPrefix+ref, nil, nil))
		}
		return err
	})
}

// moveDead moves the dead letters of a remote source, and reports whether it has finished. Each one is stored
// during the visit, so that no other operation can take it meanwhile.
func (m *queueMove) moveDead(ctx context.Context, source string) (finished bool, err error) {
	if source == builtin.Name { // the dlq service moves its own dead letters
		return true, nil
	}
	rq, d, err := m.depthOn(ctx, source)
	if err != nil || d.Dead == 0 {
		return err == nil, err
	}
	err = m.exec(ctx, func() error { // the order of the ready messages is no longer affected
		m.queue.SetHeldForMove(false)
		m.refresh(m.queue)
		return m.check()
	})
	if err != nil || m.remaining() == 0 {
		return false, err
	}
	var refs []string
	var storeErr error
	var result driver.VisitResult
	limit, deadline := min(m.remaining(), maxBatch), time.Now().Add(stepDuration)
	err = m.uncounted(ctx, m.name, func() (err error) {
		result, err = rq.VisitDeadLetters(ctx, m.name, driver.Visit{Decide: func(letter *driver.StoredMessage) driver.Action {
			if storeErr != nil || len(refs) == limit || len(refs) > 0 && time.Now().After(deadline) {
				return driver.Stop
			}
			var ref string
			if ref, storeErr = m.storeDeadLetter(ctx, source, *letter); storeErr != nil {
				return driver.Stop
			}
			refs = append(refs, ref)
			return driver.Discard
		}})
		return err
	})
	m.addMoved(result.Changed)
	if err == nil && m.target == builtin.Name {
		err = m.forget(ctx, refs)
	}
	if err = cmp.Or(storeErr, err); err == nil && result.Changed == 0 {
		err = protocol.Errorf(protocol.CodeUnavailable, "broker %s has not delivered the %d dead letters of %s", rq.Name(), d.Dead, m.name)
	}
	return err == nil && !result.More && result.Changed >= d.Dead, err
}

// storeDeadLetter stores a dead letter from a remote source on the target, and returns a text that identifies it.
func (m *queueMove) storeDeadLetter(ctx context.Context, source string, letter driver.StoredMessage) (ref string, err error) {
	if letter.SharesID { // the target would treat identical external messages as duplicates
		unique := *letter.Message
		unique.ID = driverutil.NewID()
		letter.Message = &unique
	}
	letter.Meta.LastFailure = cmp.Or(letter.Meta.LastFailure, letter.Message.PublishedAt)
	ref = fmt.Sprintf("%s %s %d %d %s", source, letter.Message.ID, letter.Meta.Generation, letter.Copy, m.name)
	if m.target != builtin.Name {
		return ref, m.importDead(ctx, m.name, m.target, []broker.Import{
			{Message: letter.Message, Meta: letter.Meta, Copy: copyNumber(ref), Repeated: m.request.Repeated},
		})
	}
	var counted bool
	err = m.commit(ctx, func() (err error) {
		if !m.Stores.IsOnRemote(m.name) { // the deletion has counted this one as discarded
			return protocol.Errorf(protocol.CodeUnavailable, "queue %s has just been deleted", m.name)
		}
		if err = retryable(m.Admission.CheckImport(m.name, 1, int64(letter.Message.Size()))); err == nil {
			counted, err = m.countOnce(m.name, ref, ledger.HandoversSent)
		}
		return err
	})
	if err != nil {
		return "", err
	}
	stored, err := m.Handle.StoreDeadLetter(ctx, &letter)
	if err != nil {
		return "", cmp.Or(m.uncountIfRefused(ctx, ref, err), refusal(m.name, letter.Message.ID, err))
	}
	return ref, m.exec(ctx, func() error {
		if counted && !stored { // the source had a duplicate, which no counter includes
			m.Ledger.CountWith(&ledger.Queue{Name: m.name}, ledger.HandoversReceived)
			m.Ledger.CountWith(&ledger.Queue{Name: m.name}, ledger.Moved)
		}
		m.Blocks.Recheck(m.name, true, letter.Message.ID)
		return nil
	})
}

// uncountIfRefused cancels the handover that was counted for a dead letter, if storeErr shows that the dlq service
// has not stored it. Such an error ends the task, so no repetition would complete the handover.
func (m *queueMove) uncountIfRefused(ctx context.Context, ref string, storeErr error) error {
	if code := protocol.AsError(storeErr).Code; code == protocol.CodeUnavailable || code == protocol.CodeTimeout || code == protocol.CodeInternal {
		return nil
	}
	return m.commit(ctx, func() error {
		if err := m.Ledger.PutMetadata(countedPrefix+ref, nil, nil); err != nil {
			return err
		}
		m.Ledger.CountWith(&ledger.Queue{Name: m.name}, ledger.HandoversReceived)
		m.Ledger.CountWith(&ledger.Queue{Name: m.name}, ledger.Moved)
		return nil
	})
}

// importDead writes dead letters to a remote target and waits for its confirmations.
func (mv *Mover) importDead(ctx context.Context, name, target string, all []broker.Import) error {
	results := make(chan error, len(all))
	err := mv.exec(ctx, func() error {
		if err := mv.checkTarget(name, target, patternOf(name)); err != nil {
			return err
		}
		for _, i := range all {
			i.Meta.Queue, i.Dead, i.Done = name, true, func(err error) {
				mv.Blocks.Recheck(name, false, i.Message.ID)
				results <- err
			}
			if err := mv.Stores.Active(target).Store.Import(i); err != nil {
				return refusal(name, i.Message.ID, err)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if err = driverutil.AwaitConfirms(ctx, len(all), results); err != nil && ctx.Err() != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "the target broker has not confirmed the dead letters of %s within %v", name, confirmTimeout)
	}
	return err
}

// patternOf returns the route pattern that matches a queue.
func patternOf(name string) string {
	if topic := scope.SubscribedTopic(name); topic != "" {
		return "/topic/" + topic
	}
	return name
}

// ImportDeadLetters writes dead letters from the dlq service to the remote broker of their queue.
func (mv *Mover) ImportDeadLetters(ctx context.Context, r shardhost.DLQMoveRequest) (reply shardhost.DLQMoveReply, err error) {
	if len(r.DeadLetters) == 0 {
		return reply, mv.forget(ctx, r.Refs)
	}
	if len(r.DeadLetters) != len(r.Refs) || r.To == builtin.Name {
		return reply, protocol.Errorf(protocol.CodeInvalidArgs, "a move of dead letters needs a remote broker and one reference for each dead letter")
	}
	all := make([]broker.Import, len(r.Refs))
	for i, encoded := range r.DeadLetters {
		all[i] = broker.Import{Copy: copyNumber(r.Refs[i]), Repeated: r.Repeated}
		if all[i].Message, all[i].Meta, err = shardhost.DecodeDeadLetter(encoded); err != nil {
			return reply, err
		}
	}
	var target string
	var exists bool
	err = mv.commit(ctx, func() (err error) {
		exists = len(mv.Inspector.ListQueues(wire.QueuesRequest{Queue: r.Queue})) > 0 && !isListener(r.Queue) && !mv.Executions.IsPurged(r.Queue)
		if target, err = mv.targetID(r.To); exists {
			mv.Queues.GetOrCreate(r.Queue)
			for i := range all {
				mv.Exports.NumberDeadLetter(r.Queue, all[i].Message)
			}
		}
		return err
	})
	if err != nil || !exists {
		return reply, err
	}
	if err := mv.importDead(ctx, r.Queue, target, all); err != nil {
		return reply, err
	}
	err = mv.commit(ctx, func() error {
		for _, ref := range r.Refs {
			counted, err := mv.countOnce(r.Queue, ref, ledger.HandoversReceived)
			if err != nil {
				return err
			}
			if counted && !mv.Stores.IsOnRemote(r.Queue) { // deleted during the import, before its counters included this one
				mv.Ledger.CountWith(&ledger.Queue{Name: r.Queue}, ledger.Discarded)
			}
		}
		return nil
	})
	return shardhost.DLQMoveReply{Stored: err == nil}, err
}
