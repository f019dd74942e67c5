package users

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/mesh"
)

const (
	// readTimeout limits one read, including the election of a new leader.
	readTimeout = 10 * time.Second
	// A request to a hung leader is never answered, so a read is repeated. The timeout of an attempt
	// doubles from minAttemptTimeout to maxAttemptTimeout.
	minAttemptTimeout = 500 * time.Millisecond
	maxAttemptTimeout = 2 * time.Second
	// electionPollInterval is the delay after JetStream has reported that it has no leader.
	electionPollInterval = 100 * time.Millisecond
	// revisionPollInterval is how often Watch checks a replicated bucket for a missed change.
	revisionPollInterval = 2 * time.Second

	errCodeNoLeader jetstream.ErrorCode = 10008
)

// entry is the latest message of a key. Its revision is 0 if there is none, and its value is empty
// if there is none or the key has been deleted.
type entry struct {
	Value    []byte `json:"data"`
	Revision uint64 `json:"seq"`
}

// get reads the latest entry of a key, which may contain wildcards, from the bucket's leader.
// KeyValue.Get would read from any replica, and one that lags behind still has revoked credentials.
func (s *Store) get(ctx context.Context, key string) (entry, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	for timeout := minAttemptTimeout; ; timeout = min(2*timeout, maxAttemptTimeout) {
		e, err := s.getOnce(ctx, key, timeout)
		refusal, isRefusal := errors.AsType[*jetstream.APIError](err)
		switch {
		case isRefusal && refusal.ErrorCode == jetstream.JSErrCodeMessageNotFound:
			return entry{}, nil
		case isRefusal && refusal.ErrorCode == errCodeNoLeader && mesh.Sleep(ctx, electionPollInterval):
		case errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil:
		default:
			return e, unavailable(err)
		}
	}
}

func (s *Store) getOnce(ctx context.Context, key string, timeout time.Duration) (entry, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	request, err := json.Marshal(map[string]string{"last_by_subj": "$KV." + Bucket + "." + key})
	if err != nil {
		return entry{}, err
	}
	m, err := s.nc.RequestWithContext(ctx, jetstream.DefaultAPIPrefix+"STREAM.MSG.GET.KV_"+Bucket, request)
	if err != nil {
		return entry{}, err
	}
	var reply struct {
		Message entry               `json:"message"`
		Error   *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &reply); err != nil || reply.Error == nil {
		return reply.Message, err
	}
	return entry{}, reply.Error
}

// pollRevision calls changed whenever the leader has a newer change of a user, until ctx ends. A
// watch can stall for a minute after a node failure or a partition.
func (s *Store) pollRevision(ctx context.Context, changed func()) {
	for seen := uint64(0); mesh.Sleep(ctx, revisionPollInterval); {
		if latest, err := s.get(ctx, userKey+"*"); err == nil && latest.Revision != seen {
			seen = latest.Revision
			changed()
		}
	}
}
