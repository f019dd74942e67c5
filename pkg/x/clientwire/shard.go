package clientwire

import (
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// These limits add up to DedupWindow, the time for which a publish's deduplication ID is
// remembered. A retried publish is therefore either deduplicated or rejected as expired.
const (
	// PublishTTL is how long a publish on a shard subject stays valid after it is sent.
	PublishTTL = 30 * time.Second
	// MaxClockSkew is the largest supported difference between the clocks of two routers.
	MaxClockSkew = 30 * time.Second
	// PublishRetryWindow is how long after an attempt with an unknown result a
	// producer can retry without risking a second copy.
	PublishRetryWindow = protocol.DedupWindow - PublishTTL - MaxClockSkew
)

// ShardInfo is the reply to SubjectShardInfo.
type ShardInfo struct {
	// Shards is the number of router shards. Only a restore changes it.
	Shards int `json:"shards"`
	// TimeMs is the router's clock in milliseconds since 1970. Producers derive
	// PublishStamp.ExpiresMs from it, so their own clocks need not be synchronized.
	TimeMs int64 `json:"time_ms"`
	// Outage is set while the router cannot store messages because JetStream does not accept writes.
	// It describes the cause, for use in the error of a publish that received no reply.
	Outage string `json:"outage,omitempty"`
	// Frames reports that every router accepts publish frames (see package frame).
	Frames bool `json:"frames,omitempty"`
	// Chains reports that every router accepts PublishStamp.IsChained.
	Chains bool `json:"chains,omitempty"`
}

// ShardOf returns the shard, from 0 to n-1, of a queue such as /queue/<execution>/<route> or /jobs/<name>. The
// queues of an execution all belong to one shard, as do those of a topic's subscribers (<topic>::…). Stored data
// depends on this mapping.
func ShardOf(queue string, n int) int {
	key, _, _ := strings.Cut(strings.TrimPrefix(queue, "/topic/"), "::")
	if rest, ok := strings.CutPrefix(queue, "/queue/"); ok {
		key, _, _ = strings.Cut(rest, "/")
	}
	return int(xxhash.Sum64String(key) % uint64(n))
}

// ShardSubject converts a plain publish subject (wb.v1.pub.…) to the equivalent
// subject that only the shard's owner serves.
func ShardSubject(shard int, plain string) string {
	return SubjectShard + strconv.Itoa(shard) + strings.TrimPrefix(plain, Prefix+"pub")
}

// UserShardSubject returns UserSubject(user, ShardSubject(shard, plain)) with a single allocation.
func UserShardSubject(user string, shard int, plain string) string {
	if user == "" || user == protocol.LocalUser {
		return ShardSubject(shard, plain)
	}
	return SubjectUser + user + ".shard." + strconv.Itoa(shard) + strings.TrimPrefix(plain, Prefix+"pub")
}

// PublishStamp carries the position and expiry of a publish on a shard subject. It
// travels in the reply subject, which is cheaper to parse than a header:
// <producer>.<sequence>-<previous>-<expires>[-c].<request id>.
type PublishStamp struct {
	// Producer identifies the sender. It is one or more subject tokens, usually an inbox.
	Producer string
	// Sequence increases with each of the producer's publishes. 0 disables the order checks.
	Sequence uint64
	// Previous is the Sequence of the publish to the same destination that must
	// directly precede this one, or 0 if none must.
	Previous uint64
	// ExpiresMs is the router time, in milliseconds since 1970, after which the publish is rejected.
	ExpiresMs int64
	// IsChained makes any failure of the publish, and not only a temporary one, fail the publishes that follow it.
	IsChained bool
}

// chainedSuffix ends the stamp of a chained publish. Routers that do not know it refuse the stamp.
const chainedSuffix = "-c"

// AppendReply appends the reply subject up to the request id, which is one token
// of the caller's choice.
func (s PublishStamp) AppendReply(b []byte) []byte {
	b = append(b, s.Producer...)
	b = strconv.AppendUint(append(b, '.'), s.Sequence, 10)
	b = strconv.AppendUint(append(b, '-'), s.Previous, 10)
	b = strconv.AppendInt(append(b, '-'), s.ExpiresMs, 10)
	if s.IsChained {
		b = append(b, chainedSuffix...)
	}
	return append(b, '.')
}

// ParsePublishStamp reads the stamp in a reply subject. It returns INVALID_ARGS if
// the stamp is missing or malformed.
func ParsePublishStamp(reply string) (PublishStamp, error) {
	head := reply[:max(strings.LastIndexByte(reply, '.'), 0)]
	dot := strings.LastIndexByte(head, '.')
	numbers, isChained := strings.CutSuffix(head[dot+1:], chainedSuffix)
	first, rest, _ := strings.Cut(numbers, "-")
	second, third, _ := strings.Cut(rest, "-")
	sequence, errSequence := strconv.ParseUint(first, 10, 64)
	previous, errPrevious := strconv.ParseUint(second, 10, 64)
	expires, errExpires := strconv.ParseInt(third, 10, 64)
	if dot < 1 || errSequence != nil || errPrevious != nil || errExpires != nil || expires < 1 || previous >= max(sequence, 1) {
		return PublishStamp{}, protocol.Errorf(protocol.CodeInvalidArgs,
			"invalid reply subject %q for a shard publish: use <producer>.<sequence>-<previous>-<expires>.<request id>, with previous 0 or below sequence", reply)
	}
	return PublishStamp{Producer: head[:dot], Sequence: sequence, Previous: previous, ExpiresMs: expires, IsChained: isChained}, nil
}
