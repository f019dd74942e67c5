package client

import (
	"context"
	"encoding/json"
	"errors"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// shardInfoTTL is how long a router's reply is cached. Refreshing it bounds the drift between the
// routers' clock and the client's estimate of that clock.
const shardInfoTTL = 10 * time.Minute

// pollTimeout limits a request for the routers' state, which delays the publish that sends it.
const pollTimeout = 250 * time.Millisecond

var errNoRouter = protocol.Errorf(protocol.CodeUnavailable, "no router is available for this destination; the message was not stored (check `waybill mesh stats` or run `waybill up`)")

var errResharded = protocol.Errorf(protocol.CodeUnavailable, "the number of shards has changed; the message was not stored: publish it again")

// shardInfo holds the shard count and clock reading from a router, and the local time at which they
// arrived.
type shardInfo struct {
	clientwire.ShardInfo
	received time.Time
}

// expiry returns when a publish sent now expires, in Unix milliseconds on the routers' clock. It
// adds the elapsed local monotonic time to the router's reading, so the local wall clock does not
// matter. If the router's reply was delayed, the result is too early, never too late.
func (i *shardInfo) expiry(now time.Time) int64 {
	return i.TimeMs + (now.Sub(i.received) + clientwire.PublishTTL).Milliseconds()
}

// shardCache fetches the shard count and the routers' time on first use.
type shardCache struct {
	request  func(context.Context, *nats.Msg) (*nats.Msg, error)
	fetching chan struct{} // holds a token during a fetch
	info     atomic.Pointer[shardInfo]
	latest   atomic.Pointer[shardInfo] // like info, but never invalidated
	polled   time.Time                 // start of the last poll; guarded by fetching
}

// poll fetches the routers' state while a publish is unanswered, so that its error can name the cause.
// It sends at most one request per resendInterval for all callers.
func (s *shardCache) poll(ctx context.Context) {
	select {
	case s.fetching <- struct{}{}:
		defer func() { <-s.fetching }()
	default:
		return
	}
	if time.Since(s.polled) >= resendInterval {
		s.polled = time.Now()
		_, _ = s.fetch(ctx, pollTimeout) // without a reply, the cause remains unknown
	}
}

// outage returns the reason that a router has recently given for storing no messages, or "".
func (s *shardCache) outage() string {
	if info := s.latest.Load(); info != nil && time.Since(info.received) < defaultRequestTimeout {
		return info.Outage
	}
	return ""
}

func (s *shardCache) invalidate() { s.info.Store(nil) }

func (s *shardCache) cached() *shardInfo {
	if info := s.info.Load(); info != nil && time.Since(info.received) < shardInfoTTL {
		return info
	}
	return nil
}

func (s *shardCache) get(ctx context.Context) (*shardInfo, error) {
	if info := s.cached(); info != nil {
		return info, nil
	}
	const timedOut = "no router replied in time; the message was not sent (check `waybill mesh stats`)"
	ctx, cancel := withDefaultTimeout(ctx, defaultRequestTimeout)
	defer cancel()
	select {
	case s.fetching <- struct{}{}:
		defer func() { <-s.fetching }()
	case <-ctx.Done():
		return nil, contextError(ctx, timedOut)
	}
	if info := s.cached(); info != nil {
		return info, nil
	}
	for timeout := resendInterval; ctx.Err() == nil; timeout = min(2*timeout, defaultRequestTimeout) {
		if info, err := s.fetch(ctx, timeout); protocol.CodeOf(err) != protocol.CodeTimeout {
			return info, err
		}
	}
	return nil, contextError(ctx, timedOut)
}

// fetch requests and caches the shard count and the routers' time. Every router replies and the
// first reply is used, so a frozen router causes no delay.
func (s *shardCache) fetch(ctx context.Context, timeout time.Duration) (*shardInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reply, err := s.request(ctx, &nats.Msg{Subject: clientwire.SubjectShardInfo})
	if errors.Is(err, nats.ErrNoResponders) {
		return nil, errNoRouter
	}
	if errors.Is(err, errDenied) {
		return nil, err
	}
	if err != nil {
		return nil, requestError(ctx, clientwire.SubjectShardInfo, err)
	}
	info := &shardInfo{received: time.Now()}
	if err := json.Unmarshal(reply.Data, &info.ShardInfo); err != nil || info.Shards < 1 {
		return nil, protocol.Errorf(protocol.CodeInternal, "invalid reply %.200q on %s; the message was not sent", reply.Data, clientwire.SubjectShardInfo)
	}
	s.info.Store(info)
	s.latest.Store(info)
	return info, nil
}
