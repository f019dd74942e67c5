package snapshot

import (
	"context"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Keys is a set of ledger keys, as the ascending starts and exclusive ends of its ranges.
//
// A ledger assigns keys in arrival order and never reuses one, even after a failover. No later message can therefore
// fall into a range, and a range may span the keys of messages that the request does not select.
type Keys []ledger.Key

// Through returns the keys up to and including last.
func Through(last ledger.Key) Keys { return Keys{0, last + 1} }

// Add adds key, which must exceed all others. If isAdjacent is set, no selected message lies between the previous key
// and this one, so they share a range.
func (k *Keys) Add(key ledger.Key, isAdjacent bool) {
	if n := len(*k); n > 0 && (isAdjacent || (*k)[n-1] == key) {
		(*k)[n-1] = key + 1
		return
	}
	*k = append(*k, key, key+1)
}

// Set holds the keys of the counted messages, by the name of their queue, shard or execution. A nil Set is that of a
// request without a snapshot.
type Set map[string]Keys

// Allows reports whether the action may affect the message with the given key.
func (s Set) Allows(name string, key ledger.Key) bool {
	passed, _ := slices.BinarySearch(s[name], key+1)
	return s == nil || passed%2 == 1
}

// Scope is the selection of a request whose snapshot holds a Set. The zero value selects all queues.
type Scope struct{ Queue, Topic, Execution string }

// Encode returns the snapshot of set. It returns UNSUPPORTED if that is too large.
func (s Scope) Encode(set Set) (string, error) { return Encode(s, set) }

// Decode returns the Set of a snapshot, which is nil only if text is empty. It returns INVALID_ARGS if text is malformed
// or belongs to another scope.
func (s Scope) Decode(text string) (set Set, err error) {
	if text == "" {
		return set, nil
	}
	if set, err = Decode[Set](s, text); set == nil {
		set = Set{}
	}
	return set, err
}

// Merge returns the snapshot for a client, as Bind does, from the snapshots of several shards.
func (s Scope) Merge(ctx context.Context, nc *nats.Conn, parts []string) (string, error) {
	all := Set{}
	for _, part := range parts {
		set, err := s.Decode(part)
		if err != nil {
			return "", err
		}
		maps.Copy(all, set)
	}
	text, err := s.Encode(all)
	if err != nil {
		return "", err
	}
	return Bind(ctx, nc, text)
}

// Check validates the fields dry_run and snapshot of a request, and must precede any request to a shard. It returns
// UNSUPPORTED while a shard may belong to an older release, which would ignore them and affect all selected messages.
// Its other errors are those of Decode and CheckStorage.
func (s Scope) Check(ctx context.Context, nc *nats.Conn, require func(format.Feature) error, isDryRun bool, text string) error {
	switch {
	case !isDryRun && text == "":
		return nil
	case isDryRun && text != "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "dry_run cannot be combined with snapshot, and nothing was changed: omit one of them")
	}
	if _, err := s.Decode(text); err != nil {
		return err
	}
	if err := require(format.Snapshots); err != nil {
		return err
	}
	return CheckStorage(ctx, nc, text)
}
