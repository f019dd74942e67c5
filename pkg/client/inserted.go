package client

import (
	"sync"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// What this process has inserted into an outbox table. The mesh knows nothing of a row until the relay has sent it.
var (
	// outboxInputs holds the executions for which PublishTx has inserted a message.
	outboxInputs recentSet
	// awaitedExecutions holds the starts and closes, and awaitedHandles the messages, that no wait has found in the mesh yet.
	awaitedExecutions, awaitedHandles recentSet
)

// recentKeys is the number of keys that a recentSet keeps at least.
const recentKeys = 10_000

// errNotRelayed takes the place of NOT_FOUND in a wait, which outlasts it like an outage.
var errNotRelayed = protocol.Errorf(protocol.CodeUnavailable, "its row has not left the table waybill_outbox: commit the transaction, "+
	"run `waybill relay`, and check the row's error")

// recentSet holds the keys that were added last. It is safe for concurrent use.
type recentSet struct {
	mu           sync.Mutex
	newer, older map[string]struct{}
}

func (s *recentSet) add(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newer == nil || len(s.newer) == recentKeys {
		s.newer, s.older = make(map[string]struct{}), s.newer
	}
	s.newer[key] = struct{}{}
}

func (s *recentSet) has(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, isNewer := s.newer[key]
	_, isOlder := s.older[key]
	return isNewer || isOlder
}

func (s *recentSet) remove(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.newer, key)
	delete(s.older, key)
}

// check returns the error of a wait's request for key. It returns errNotRelayed instead if key is in s and the mesh does not
// have its row yet. hasArrived reports whether a reply shows the effect of that row.
func (s *recentSet) check(key string, hasArrived bool, err error) error {
	switch {
	case !s.has(key):
	case err == nil && hasArrived:
		s.remove(key)
	case err == nil, protocol.CodeOf(err) == protocol.CodeNotFound:
		return errNotRelayed
	}
	return err
}
