package declarations

import (
	"cmp"
	"fmt"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// applicableWithBacklog returns the part of a change from current to wanted that is safe while the queue holds messages.
// resolve returns the effective options under a declaration.
func applicableWithBacklog(key string, current wire.Declaration, wanted protocol.QueueOptions, resolve func(protocol.QueueOptions) protocol.QueueOptions) protocol.QueueOptions {
	applied := current.Applied
	before, after := resolve(applied), resolve(wanted)
	switch {
	case !wire.Regroups(before, after):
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
	return fmt.Sprintf("the change of %s from (%s) to (%s) is pending, because stored messages keep their groups and priorities: it applies once %s, or the upgrade of the mesh is finalized",
		key, ordering(d.Applied), ordering(d.Declared), until)
}
