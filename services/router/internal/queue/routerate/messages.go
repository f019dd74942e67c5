// Package routerate enforces the rate limits that a route shares among all executions, shards and routers.
//
// Each limit has a key, and a token bucket per message group in the Issuer of one shard. A limit of a whole route uses only
// group 0. The Requester of each shard whose queues wait sends a Demand to the issuer, and receives short-lived permits in
// Grants. A delivery spends one permit.
// Messages may be lost, duplicated, delayed or reordered. See docs/design/flow-control.md#rate-limits-across-runs.
//
// Both types run on their shard's goroutine. Times are clock.Clock values, and durations are in nanoseconds.
package routerate

import (
	"cmp"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// maxLifetime limits the time between the grant of a permit and its use.
	maxLifetime = int64(2 * time.Second)
	// resendInterval is the time after which an unmet Demand is sent again, in case its issuer has changed.
	resendInterval = int64(time.Second)
	// peerTimeout is the time without a message after which a requester or an issuer counts as unavailable.
	peerTimeout = 3 * resendInterval
	// maxWanted limits the permits of one Demand, and thus the work that one message causes.
	maxWanted = 4096
)

// Demand is a shard's current need for the permits of one group of a limit. It replaces the shard's previous Demand.
type Demand struct {
	Key   string             `json:"key"`
	Group uint64             `json:"group,omitempty"`
	Limit protocol.RateLimit `json:"limit"`
	// Sequence increases with each Demand of a Requester.
	Sequence uint64 `json:"sequence"`
	// SentAt is a time on the requester's clock. The issuer only adds a duration to it; see Grant.IssuedAfter.
	SentAt int64 `json:"sent_at"`
	// Wanted is the number of permits that the shard needs in addition to those of the grants up to Received.
	Wanted   int     `json:"wanted"`
	Received GrantID `json:"received"`
	// Queues is the number of waiting executions, which is the shard's weight.
	Queues int `json:"queues"`
	// Lifetime is the shortest lifetime with which a permit is still usable on arrival.
	Lifetime int64    `json:"lifetime"`
	Returns  []Return `json:"returns,omitempty"`
}

// Return reports the total number of a grant's permits that will never start a handler. It is idempotent.
type Return struct {
	Grant  GrantID `json:"grant"`
	Unused int     `json:"unused"`
}

// Grant is one of the replies to a Demand. A Grant without permits confirms that the issuer is available.
type Grant struct {
	ID      GrantID `json:"id"`
	Key     string  `json:"key"`
	Group   uint64  `json:"group,omitempty"`
	Permits int     `json:"permits"`
	// Sequence is that of the Demand.
	Sequence uint64 `json:"sequence"`
	// IssuedAfter is Demand.SentAt plus the time for which the issuer has held the Demand. On the requester's clock, the
	// grant was issued between that time and its arrival. The permits expire at IssuedAfter + Lifetime.
	IssuedAfter int64 `json:"issued_after"`
	Lifetime    int64 `json:"lifetime"`
	// Throttled reports that the limit has delayed the shard's permits.
	Throttled bool `json:"throttled,omitempty"`
	// Wait is the time until the next permit, if the Demand is still unmet.
	Wait int64 `json:"wait,omitempty"`
}

// GrantID identifies a Grant, and orders the grants of all owners of the issuing shard.
type GrantID struct {
	Epoch  uint64 `json:"epoch"`
	Number uint64 `json:"number"`
}

func (id GrantID) compare(other GrantID) int {
	return cmp.Or(cmp.Compare(id.Epoch, other.Epoch), cmp.Compare(id.Number, other.Number))
}
