package declarations

import (
	"cmp"
	"fmt"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// election holds, for each key of wire.Declarations, the worker whose declaration applies: the one that started last.
type election map[string]*wire.Declarer

// newElection breaks ties by the order of workers, which must be the same on all registries.
func newElection(workers []*wire.Declarer) election {
	e := election{}
	for _, w := range workers {
		for key := range w.Queues {
			if e[key] == nil || !w.StartedAt.Before(e[key].StartedAt) {
				e[key] = w
			}
		}
	}
	return e
}

func (e election) winner(key string) (d wire.Declaration, found bool) {
	if w := e[key]; w != nil {
		return wire.Declaration{Application: w.Application, Worker: w.Worker, Declared: w.Queues[key]}, true
	}
	return d, false
}

// outstanding returns the declarations that should apply but are missing from stored or not fully applied. The caller
// decides their field Applied.
func (e election) outstanding(stored wire.Declarations) wire.Declarations {
	all := wire.Declarations{}
	for key, d := range stored {
		if wanted, found := e.winner(key); found && (wanted.Declared != d.Declared || d.Worker == "") {
			all[key] = wanted
		} else if d.IsPending() {
			all[key] = d
		}
	}
	for key := range e {
		if _, found := stored[key]; !found {
			all[key], _ = e.winner(key)
		}
	}
	return all
}

// applicableWithBacklog returns the part of a change from current to wanted that is safe while the queue holds messages.
// resolve returns the effective options under a declaration.
func applicableWithBacklog(key string, current wire.Declaration, wanted protocol.QueueOptions, resolve func(protocol.QueueOptions) protocol.QueueOptions) protocol.QueueOptions {
	applied := current.Applied
	before, after := resolve(applied), resolve(wanted)
	switch {
	case !regroups(before, after):
	case current.Worker == "" && before.Type != protocol.TypeFIFO:
		// The first worker expects FIFO order for the messages that preceded it. If they lack their groups, only serial
		// delivery keeps that order.
		if before.GroupField != after.GroupField {
			wanted.GroupField, wanted.Serial = "", protocol.Some(true)
		}
	default:
		if applied.Type != wanted.Type { // on_dead_letter requires FIFO order
			wanted.OnDeadLetter = applied.OnDeadLetter
		}
		wanted.Type, wanted.GroupField, wanted.Serial = applied.Type, applied.GroupField, applied.Serial
	}
	if !wire.IsStage(key) && before.MaxPriority != after.MaxPriority {
		wanted.MaxPriority = applied.MaxPriority
	}
	return wanted
}

// regroups reports whether a change turns FIFO order on or off, or forms the groups of a FIFO queue differently.
func regroups(before, after protocol.QueueOptions) bool {
	if before.Type != protocol.TypeFIFO && after.Type != protocol.TypeFIFO {
		return false
	}
	return before.Type != after.Type || before.GroupField != after.GroupField || before.Serial.Value != after.Serial.Value
}

// describePending returns the warning about a pending declaration.
func describePending(key string, d wire.Declaration) string {
	ordering := func(o protocol.QueueOptions) string {
		o.Type = cmp.Or(o.Type, protocol.TypeConcurrent)
		return (&wire.Subscription{QueueOptions: o}).Ordering().Describe()
	}
	until := "the queue is empty"
	if wire.IsStage(key) {
		until = "the stage is empty in all executions"
	}
	return fmt.Sprintf("the change of %s from (%s) to (%s) is pending, because stored messages keep their groups and priorities: it applies once %s",
		key, ordering(d.Applied), ordering(d.Declared), until)
}
