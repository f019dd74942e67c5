package users

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// seedReadTimeout limits one read of Seed.
	seedReadTimeout = 10 * time.Second
	// senderReadTimeout limits the read of CheckNotRemoved.
	senderReadTimeout = 5 * time.Second
	// revisionPollInterval is how often Watch checks a replicated bucket for a missed change, and the
	// timeout of one check.
	revisionPollInterval = time.Second
	// maxElection is how long Authenticate may read a replica after the leader's last reply. It covers a failover.
	maxElection = 15 * time.Second
)

// leaderEntry is the latest message of a key. Its revision is 0 if there is none, and its value is
// empty if there is none or the key has been deleted.
type leaderEntry struct {
	Value    []byte `json:"data"`
	Revision uint64 `json:"seq"`
}

// latest reads the latest entry of a key from the bucket's leader. Unlike KeyValue.Get, it accepts
// wildcards and returns the revision of a deletion.
func (s *Store) latest(ctx context.Context, key string, timeout time.Duration) (leaderEntry, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var reply struct {
		Message leaderEntry `json:"message"`
	}
	err := jswait.CallLeader(ctx, s.nc, "STREAM.MSG.GET.KV_"+Bucket, fmt.Appendf(nil, `{"last_by_subj":"$KV.%s.%s"}`, Bucket, key), &reply)
	if jswait.HasCode(err, jetstream.JSErrCodeMessageNotFound) {
		err = nil
	}
	return reply.Message, unavailable(err)
}

// CheckNotRemoved returns FORBIDDEN if the user that sent the request in ctx has been removed. A node
// that is cut off from its cluster keeps such a user connected for a few seconds, and forwards its requests
// if the partition heals. A user that has never been stored passes, because an external NATS server may have
// authenticated it.
func (s *Store) CheckNotRemoved(ctx context.Context) error {
	name := mesh.UserOf(ctx)
	if access.ValidateName(name) != nil { // the request names no user
		return nil //nolint:nilerr // services send such requests
	}
	e, err := s.latest(ctx, userKey+name, senderReadTimeout)
	if err == nil && e.Revision > 0 && len(e.Value) == 0 {
		return protocol.Errorf(protocol.CodeForbidden, "user %s has been removed, so nothing was changed: connect with the credentials of an existing user", name)
	}
	return err
}

// pollRevision calls changed whenever the leader has a newer change of a user, until ctx ends. A
// watch can stall for a minute after a node failure or a partition. pollRevision also calls changed
// when the leader is reachable again, because Authenticate may have read a lagging replica meanwhile.
func (s *Store) pollRevision(ctx context.Context, changed func()) {
	for seen := uint64(0); mesh.Sleep(ctx, revisionPollInterval); {
		e, err := s.latest(ctx, userKey+"*", revisionPollInterval)
		if s.isIsolated() {
			s.leaderSeen.Store(nil)
		} else if err == nil {
			s.leaderSeen.Store(new(time.Now()))
		}
		if err == nil && e.Revision != seen {
			changed()
		}
		seen = e.Revision // 0 after an error
	}
}

func (s *Store) isIsolated() bool { return s.IsIsolated != nil && s.IsIsolated() }

// mayReadReplica reports whether a login may use a replica if the leader does not reply. The clients of a failed
// node must be able to log in during the election. After an isolation or a longer silence, the replica may have
// missed revocations.
func (s *Store) mayReadReplica() bool {
	seen := s.leaderSeen.Load()
	return seen != nil && time.Since(*seen) < maxElection
}
