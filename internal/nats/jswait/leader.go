package jswait

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// leaderResendInterval is how long a JetStream API request waits for its reply before it is sent again.
	leaderResendInterval = 400 * time.Millisecond
	// frameResendInterval replaces it for reading a frame of a ledger. An overloaded leader encodes and sends up to
	// 4 MiB for each copy of that request.
	frameResendInterval = 2 * time.Second
	// displacedResendDelay replaces leaderResendInterval after a reply from a replica. It doubles with
	// each copy of the request.
	displacedResendDelay = 25 * time.Millisecond
	// leaderReadTimeout applies to a read whose context has no deadline, as in nats.go.
	leaderReadTimeout = 5 * time.Second
	// staleReadDelay is how long the KV reads with AllowStale wait for the leader.
	staleReadDelay = time.Second
	// replicaResendInterval is how long such a read then waits for a replica before it asks another.
	replicaResendInterval = 100 * time.Millisecond
	// errCodeNoLeader is JetStream's error code while a stream or the cluster has no leader.
	errCodeNoLeader = 10008
)

var errNoLeader = fmt.Errorf("no JetStream leader replied, because of an election or because the NATS cluster has no quorum: %w", context.DeadlineExceeded)

// RequestLeader sends an idempotent request to the JetStream API, such as STREAM.INFO.<stream>, and
// returns the body of the reply. A cluster drops requests until it has replaced a failed leader, so the
// request is resent until a leader replies or ctx ends.
func RequestLeader(ctx context.Context, nc *nats.Conn, verb string, body []byte) ([]byte, error) {
	subject := "$JS.API." + verb
	if nc.ConnectedClusterName() == "" {
		reply, err := nc.RequestWithContext(ctx, subject, body)
		if err != nil {
			return nil, err
		}
		return reply.Data, nil
	}
	replies, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		return nil, err
	}
	defer replies.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	interval := leaderResendInterval
	if stream, isRead := strings.CutPrefix(verb, "STREAM.MSG.GET."); isRead && !strings.HasPrefix(stream, "KV_") {
		interval = frameResendInterval
	}
	return resendUntilLeader(ctx, interval, func() error { return nc.PublishRequest(subject, replies.Subject, body) }, replies.NextMsgWithContext)
}

// resendUntilLeader calls send once per interval until next returns a leader's reply. All
// copies share one reply subject, so a slow reply to an earlier copy is accepted.
//
// NATS passes on only the first reply to each copy, so a replica that has not yet learned of a new
// leader can displace the leader's reply. The next copy is then sent sooner.
func resendUntilLeader(ctx context.Context, interval time.Duration, send func() error, next func(context.Context) (*nats.Msg, error)) ([]byte, error) {
	wait := displacedResendDelay
	for ctx.Err() == nil {
		if err := send(); err != nil {
			return nil, err
		}
		body, err := awaitLeader(ctx, next, interval, wait)
		if !errors.Is(err, context.DeadlineExceeded) {
			return body, err
		}
		wait = min(2*wait, leaderResendInterval)
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil, ctx.Err()
	}
	return nil, errNoLeader
}

// awaitLeader waits for a leader's reply until interval has passed, or until afterReplica
// has passed since another reply.
func awaitLeader(ctx context.Context, next func(context.Context) (*nats.Msg, error), interval, afterReplica time.Duration) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, interval)
	defer cancel()
	reply, err := next(ctx)
	ctx, cancel = context.WithTimeout(ctx, afterReplica)
	defer cancel()
	for ; err == nil; reply, err = next(ctx) {
		if isFromLeader(reply.Data) {
			return reply.Data, nil
		}
	}
	return nil, err
}

// isFromLeader reports whether a JetStream API reply is authoritative. While a stream has no leader, its
// replicas reply with an error, or describe their own state, which may lag. A server that has lost its
// disk also describes its own, empty copy while it names the leader.
func isFromLeader(body []byte) bool {
	if !mayHaveField(body, "error") && !mayHaveField(body, "cluster") {
		return true
	}
	var reply struct {
		Error   *jetstream.APIError    `json:"error"`
		Cluster *jetstream.ClusterInfo `json:"cluster"`
	}
	if json.Unmarshal(body, &reply) != nil {
		return true // the caller reports the malformed reply
	}
	if c := reply.Cluster; c != nil { // Replicas omits the server that replies
		return c.Leader != "" && !slices.ContainsFunc(c.Replicas, func(p *jetstream.PeerInfo) bool { return p.Name == c.Leader })
	}
	return reply.Error == nil || reply.Error.ErrorCode != errCodeNoLeader
}

// LeaderInfo returns a stream's configuration and state according to its leader. It waits for an
// election until ctx ends, or for 5 s if ctx has no deadline, and then returns an error that Ensure retries.
func LeaderInfo(ctx context.Context, nc *nats.Conn, name string) (*jetstream.StreamInfo, error) {
	ctx, cancel := withDefaultTimeout(ctx)
	defer cancel()
	var info jetstream.StreamInfo
	if err := CallLeader(ctx, nc, "STREAM.INFO."+name, nil, &info); err != nil {
		return nil, fmt.Errorf("failed to read stream %s: %w", name, err)
	}
	return &info, nil
}

func withDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, leaderReadTimeout)
}

// LeaderKV is a KV bucket whose Get reads from the bucket's leader. On a cluster, the Get of nats.go
// reads from a random replica, which may hang or may not have applied a confirmed write yet.
type LeaderKV struct {
	jetstream.KeyValue

	Conn *nats.Conn
}

var validKey = regexp.MustCompile(`^[-/_=a-zA-Z0-9]+(\.[-/_=a-zA-Z0-9]+)*$`)

// Get returns the latest value of key, or jetstream.ErrKeyNotFound. It waits for an election until ctx
// ends, or for 5 s if ctx has no deadline.
func (kv LeaderKV) Get(ctx context.Context, key string) (jetstream.KeyValueEntry, error) {
	if kv.Conn.ConnectedClusterName() == "" || !validKey.MatchString(key) {
		return kv.KeyValue.Get(ctx, key)
	}
	ctx, cancel := withDefaultTimeout(ctx)
	defer cancel()
	staleFrom, allowed := ctx.Value(staleKey{}).(time.Time)
	if !allowed {
		return GetFromLeader(ctx, kv.Conn, kv.Bucket(), key)
	}
	return hedge(ctx, time.Until(staleFrom),
		func(ctx context.Context) (jetstream.KeyValueEntry, error) {
			return GetFromLeader(ctx, kv.Conn, kv.Bucket(), key)
		},
		func(ctx context.Context) (jetstream.KeyValueEntry, error) { return kv.KeyValue.Get(ctx, key) })
}

type kvRead func(context.Context) (jetstream.KeyValueEntry, error)

// hedge returns the result of fromLeader, or the first answer of a replica if that arrives earlier. It
// calls fromReplica after delay and then once per replicaResendInterval, because each
// request goes to a random replica, which may be the one that has failed.
func hedge(ctx context.Context, delay time.Duration, fromLeader, fromReplica kvRead) (jetstream.KeyValueEntry, error) {
	isAnswer := func(err error) bool { return errors.Is(err, jetstream.ErrKeyNotFound) }
	return Hedge(ctx, delay, replicaResendInterval, fromLeader, fromReplica, isAnswer)
}

// Hedge calls primary and returns its result, unless backup has one earlier. It calls backup concurrently,
// after delay and then once per interval. An error of backup counts only if isFinal reports true for it.
// Hedge cancels the remaining calls and waits for them.
func Hedge[R any](ctx context.Context, delay, interval time.Duration, primary, backup func(context.Context) (R, error), isFinal func(error) bool) (R, error) {
	type result struct {
		value R
		err   error
	}
	first := make(chan result, 1)
	var reads sync.WaitGroup
	defer reads.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	start := func(read func(context.Context) (R, error), isPrimary bool) {
		reads.Go(func() {
			if value, err := read(ctx); isPrimary || err == nil || isFinal(err) {
				select {
				case first <- result{value, err}:
				default:
				}
			}
		})
	}
	start(primary, true)
	for wait := delay; ; wait = interval {
		select {
		case r := <-first:
			return r.value, r.err
		case <-time.After(wait):
			start(backup, false)
		}
	}
}

type staleKey struct{}

// AllowStale returns a context with which LeaderKV.Get reads from any replica if no leader has
// replied a second from now. The result may then lack the newest writes. Successive reads share that
// second, so that a login completes within the client's timeout of 2 s.
func AllowStale(ctx context.Context) context.Context {
	return context.WithValue(ctx, staleKey{}, time.Now().Add(staleReadDelay))
}

// GetFromLeader is like LeaderKV.Get for a valid key, but needs no open bucket. It returns
// jetstream.ErrStreamNotFound only if the bucket does not exist, whereas opening a bucket also fails
// that way if a server that has lost its disk replies first.
func GetFromLeader(ctx context.Context, nc *nats.Conn, bucket, key string) (jetstream.KeyValueEntry, error) {
	ctx, cancel := withDefaultTimeout(ctx)
	defer cancel()
	entry := &storedEntry{bucket: bucket, key: key}
	err := CallLeader(ctx, nc, "STREAM.MSG.GET.KV_"+bucket, fmt.Appendf(nil, `{"last_by_subj":"$KV.%s.%s"}`, bucket, key), entry)
	switch {
	case err != nil && !HasCode(err, jetstream.JSErrCodeMessageNotFound):
		return nil, err
	case err != nil, bytes.Contains(entry.Message.Header, []byte("KV-Operation:")): // a delete or purge marker
		return nil, jetstream.ErrKeyNotFound
	default:
		return entry, nil
	}
}

// storedEntry is the reply to STREAM.MSG.GET, as a jetstream.KeyValueEntry.
type storedEntry struct {
	Message struct {
		Seq    uint64    `json:"seq"`
		Header []byte    `json:"hdrs"`
		Data   []byte    `json:"data"`
		Time   time.Time `json:"time"`
	} `json:"message"`

	bucket, key string
}

func (e *storedEntry) Bucket() string                { return e.bucket }
func (e *storedEntry) Key() string                   { return e.key }
func (e *storedEntry) Value() []byte                 { return e.Message.Data }
func (e *storedEntry) Revision() uint64              { return e.Message.Seq }
func (e *storedEntry) Created() time.Time            { return e.Message.Time }
func (*storedEntry) Delta() uint64                   { return 0 }
func (*storedEntry) Operation() jetstream.KeyValueOp { return jetstream.KeyValuePut }
