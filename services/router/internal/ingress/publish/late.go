package publish

// Late is a valid clientwire.HeaderLate.
type Late struct {
	// Kind is clientwire.LateItem, LateMember, LateHeld or LateInput.
	Kind string
	// InsertedAt is the time of a LateInput, in Unix milliseconds.
	InsertedAt int64
}
