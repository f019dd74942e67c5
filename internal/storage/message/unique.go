package message

import (
	"bytes"
	"cmp"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The fields of a unique key. They are held in Meta.Extra, so that other messages do not pay for them.
const (
	fieldUniqueKey   = 20
	fieldUniqueScope = 21
	fieldSuccessor   = 22
)

// UniqueKey is the key that a message holds while it is pending. The zero value means none.
type UniqueKey struct {
	Key string `json:"key"`
	// Scope separates equal keys within one queue. It identifies the function of a job, and is empty for
	// other messages.
	Scope string `json:"scope,omitempty"`
}

// JobScope returns the UniqueKey.Scope of a job with the given function and namespace headers. Users who are
// restricted to different namespaces can share a named queue.
func JobScope(function, namespace []string) string {
	return cmp.Or(strings.Join(namespace, ""), protocol.DefaultNamespace) + " " + strings.Join(function, "")
}

// SetUniqueKey records the message's unique key. m must not have one yet.
func (m *Meta) SetUniqueKey(k UniqueKey) {
	m.Extra = pbwire.AppendString(pbwire.AppendString(bytes.Clone(m.Extra), fieldUniqueKey, k.Key), fieldUniqueScope, k.Scope)
}

// UniqueKey returns the value that was passed to SetUniqueKey.
func (m *Meta) UniqueKey() (k UniqueKey) {
	for f := pbwire.NewReader(m.Extra); f.Next(); {
		switch f.Num {
		case fieldUniqueKey:
			k.Key = string(f.Slice())
		case fieldUniqueScope:
			k.Scope = string(f.Slice())
		}
	}
	return k
}

// MarkSuccessor records that the message waits for the earlier holder of its unique key instead of replacing it. It
// needs format.UniqueSuccessors.
func (m *Meta) MarkSuccessor() { m.Extra = pbwire.AppendUint(bytes.Clone(m.Extra), fieldSuccessor, 1) }

// IsSuccessor reports whether MarkSuccessor was called.
func (m *Meta) IsSuccessor() bool {
	for f := pbwire.NewReader(m.Extra); f.Next(); {
		if f.Num == fieldSuccessor {
			return true
		}
	}
	return false
}
