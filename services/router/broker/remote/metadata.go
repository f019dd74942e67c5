package remote

// metadataWriter writes queue metadata to the shard's ledger. Entries are committed in the order in
// which they are put.
type metadataWriter struct {
	staged, committed uint64
	callbacks         []commitCallback
}

// commitCallback holds a function to call once the count of committed entries reaches number.
type commitCallback struct {
	number uint64
	f      func()
}

func (n *metadataWriter) put(l shardLedger, key string, value []byte) error {
	err := l.PutMetadata(key, value, n)
	if err == nil {
		n.staged++
	}
	return err
}

// after calls f once all entries put so far are committed.
func (n *metadataWriter) after(f func()) {
	if n.committed == n.staged {
		f()
		return
	}
	n.callbacks = append(n.callbacks, commitCallback{n.staged, f})
}

// Committed counts one committed entry and runs the callbacks that were waiting for it.
func (n *metadataWriter) Committed() {
	n.committed++
	for len(n.callbacks) > 0 && n.callbacks[0].number <= n.committed {
		f := n.callbacks[0].f
		n.callbacks = n.callbacks[1:]
		f()
	}
}
