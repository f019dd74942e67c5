package stores

import (
	"encoding/json"
	"iter"
	"strings"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// Metadata is the part of ledger.Ledger that stores metadata entries.
type Metadata interface {
	AllMetadata() iter.Seq2[string, []byte]
	PutMetadata(key string, value []byte, tag any) error
}

// WithPrefix iterates over the metadata entries whose keys start with prefix, and removes it from the keys.
// It visits all entries, so it is only for opening a shard.
func WithPrefix(l Metadata, prefix string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for key, value := range l.AllMetadata() {
			if rest, found := strings.CutPrefix(key, prefix); found && !yield(rest, value) {
				return
			}
		}
	}
}

// PutJSON stages v as a metadata entry, or the deletion of the entry if v is nil.
func PutJSON[T any](l Metadata, key string, v *T, tag any) error {
	if v == nil {
		return l.PutMetadata(key, nil, tag)
	}
	value, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return l.PutMetadata(key, value, tag)
}

// AfterCommit calls done once the records that were staged so far are committed.
func AfterCommit(l Metadata, done func()) error {
	// Records commit in order, so the deletion of an unused key commits last.
	return l.PutMetadata("barrier", nil, broker.OnCommit(done))
}
