package join

// AcceptsMembers reports whether the message of a join is still held, and not about to be released.
func (t *Table) AcceptsMembers(execution string, number uint64) bool {
	j := t.lookup(execution, number)
	return j != nil && j.isWaiting && !j.isReady
}
