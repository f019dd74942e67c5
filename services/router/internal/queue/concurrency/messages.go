// Package concurrency enforces the concurrency limits that a route shares among all executions, shards and routers.
//
// Each limit has a key, which selects the shard whose Issuer counts its permits for each message group. A limit of a whole
// route uses only group 0. The Holder of each shard needs one permit for each running handler. Permits never expire.
//
// An issuer and a holder exchange numbered messages within a session. A session starts with a snapshot of the holder's
// permits and continues with changes. Messages may be lost, duplicated, delayed or reordered, and either side may fail
// over. The response to a gap in the numbers or to a new peer is always a new session. See
// docs/design/flow-control.md#concurrency-limits-across-runs.
//
// Both types run on their shard's goroutine and store nothing. Times are clock.Clock values, and durations are in
// nanoseconds.
package concurrency

import (
	"cmp"
	"time"
)

const (
	// heartbeatInterval is the longest time between two reports of a holder that has or needs permits.
	heartbeatInterval = int64(time.Second)
	// peerTimeout is the time without a message after which a holder or an issuer counts as unavailable.
	peerTimeout = 3 * heartbeatInterval
	// retryInterval is how often a shard that may not send checks whether that has changed.
	retryInterval = int64(50 * time.Millisecond)
	// idleRetention is how long an unused limit keeps its sessions, so that an occasional delivery needs no new ones.
	idleRetention = int64(10 * time.Minute)
	// maxGroupsPerMessage keeps a message below 100 kB.
	maxGroupsPerMessage = 1024
)

// Stamp identifies a session or a holder's state, and orders those of all owners of one shard.
type Stamp struct {
	Epoch  uint64 `json:"epoch"`
	Number uint64 `json:"number"`
}

func (s Stamp) isAfter(other Stamp) bool {
	return cmp.Or(cmp.Compare(s.Epoch, other.Epoch), cmp.Compare(s.Number, other.Number)) > 0
}

// Report is a message from a Holder to an Issuer. Without a session, it requests one.
type Report struct {
	Key     string `json:"key"`
	Shard   int    `json:"shard"`
	Holder  Stamp  `json:"holder"`
	Session Stamp  `json:"session,omitzero"`
	// Number increases by one with each report of a holder, also across sessions.
	Number uint64 `json:"number"`
	// IsFirst marks the first report of a session. The snapshot ends with the first report that has no IsPartial.
	IsFirst   bool `json:"is_first,omitempty"`
	IsPartial bool `json:"is_partial,omitempty"`
	// Limit is the number of permits for each group, or 0 if the shard has no queue with the limit.
	Limit  int     `json:"limit,omitempty"`
	Groups []Usage `json:"groups,omitempty"`
}

// Usage is the part of a Report that concerns one group.
type Usage struct {
	Group uint64 `json:"group,omitempty"`
	// Change is added to the shard's permits, which start at 0 in each session. It is negative for returned permits, and
	// positive in a snapshot and for handlers that began without a permit.
	Change int `json:"change,omitempty"`
	// Need is the total number of permits that the shard could use, including those that it holds.
	Need int `json:"need,omitempty"`
}

// Grant is a message from an Issuer to a Holder. Without a Number, it opens its session and requests a Report.
type Grant struct {
	Key     string `json:"key"`
	Session Stamp  `json:"session"`
	Holder  Stamp  `json:"holder,omitzero"`
	// Number counts the grants of a session from 1.
	Number uint64 `json:"number,omitempty"`
	// Received is the number of the latest report that the issuer has applied.
	Received uint64 `json:"received,omitempty"`
	// IsBlocked reports that the issuer grants nothing, because it lacks the snapshot of a shard.
	IsBlocked bool      `json:"is_blocked,omitempty"`
	Groups    []Permits `json:"groups,omitempty"`
}

// Permits is the part of a Grant that concerns one group.
type Permits struct {
	Group uint64 `json:"group,omitempty"`
	Count int    `json:"count"`
}

// cutPage splits off the elements that fit into one message.
func cutPage[T any](all []T) (page, rest []T) {
	n := min(len(all), maxGroupsPerMessage)
	return all[:n:n], all[n:]
}
