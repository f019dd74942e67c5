package clientwire

// HeaderLate marks a publish that has missed its place in an execution. The header is not stored.
//
// With LateItem, LateMember or LateHeld, the publish is a follow-up that was emitted after its handler's acknowledgment, and
// HeaderParent holds the token of that delivery. The mesh stores the message as a dead letter.
//
// With LateInput, the publish is a row of an outbox table that a close has overtaken.
const HeaderLate = "Waybill-Late"

// The values of HeaderLate.
const (
	// LateItem would have belonged to the join of its handler's message.
	LateItem = "item"
	// LateMember would have belonged to a join that its handler has created.
	LateMember = "member"
	// LateHeld would have been held for a join or a signal.
	LateHeld = "held"
	// LateInput is followed by the time at which the row was inserted, in Unix milliseconds.
	LateInput = "input:"
)
