package ledger

// applier applies the records of a ledger's own commits, and notifies the components that wait for them.
type applier struct {
	state        *state
	owner        Hooks
	bodies       *BodyCache
	relay        *relay
	inbox        *inbox
	deduplicator *deduplicator

	scratch Commit // see notifyOwner
}

// apply applies a committed record and reports it to the owner and to any other ledger
// that is waiting for its transferred message to be stored.
func (a *applier) apply(r *stagedRecord) {
	a.state.apply(&r.record)
	switch r.kind {
	case KindAccept:
		a.onAccepted(r)
	case KindUpdate, KindDecide:
		a.onChanged(r)
	case KindSettle, KindDone:
		a.onRemoved(r)
	case KindMetadata:
		a.notifyOwner(Commit{Kind: KindMetadata, Seq: a.state.seq, Tag: r.tag})
	default: // other kinds are not reported
	}
}

// notifyOwner calls Owner.Committed. It reuses one Commit value to avoid an allocation for each of
// the thousands of records in a frame.
func (a *applier) notifyOwner(c Commit) {
	a.scratch = c
	a.owner.Committed(&a.scratch)
}

func (a *applier) onAccepted(r *stagedRecord) {
	overhead, sender := int64(publishOverhead), ""
	if r.origin != nil {
		overhead, sender = messageOverhead, r.origin.sender
	}
	for _, replaced := range r.entries {
		a.bodies.detach(replaced)
	}
	if a.state.touched[0].IsMessage() {
		a.bodies.attach(r.message, r.Size, overhead, a.state.touched)
	}
	a.notifyOwner(Commit{
		Kind: KindAccept, Entries: a.state.touched, Message: r.message, ID: r.ID,
		Seq: a.state.seq, Peer: sender, Tag: r.tag,
	})
	if r.dedup != nil {
		for _, tag := range a.deduplicator.committed(*r.dedup) {
			a.notifyOwner(Commit{Kind: KindAccept, Duplicate: true, ID: r.ID, Seq: a.state.seq, Tag: tag})
		}
	}
	if r.origin != nil && !r.origin.isAdopted() {
		a.inbox.committed(r.origin)
	}
}

func (a *applier) onChanged(r *stagedRecord) {
	if len(a.state.touched) == 0 {
		return
	}
	e := a.state.touched[0]
	if r.kind == KindDecide {
		a.relay.keepMeta(e, r.meta)
		a.relay.enqueue(e)
	}
	a.notifyOwner(Commit{Kind: r.kind, Entries: a.state.touched, ID: e.ID, Seq: a.state.seq, Tag: r.tag})
}

func (a *applier) onRemoved(r *stagedRecord) {
	for i, e := range r.entries {
		if !e.flags.has(flagRemoved) {
			continue
		}
		a.bodies.detach(e)
		c := Commit{Kind: r.kind, Entries: r.entries[i : i+1], ID: e.ID, Seq: a.state.seq}
		if r.kind == KindDone {
			c.Peer = e.handover().dest
			a.relay.dequeue(e)
		} else {
			c.Tag = r.tags[i]
		}
		a.notifyOwner(c)
	}
}
