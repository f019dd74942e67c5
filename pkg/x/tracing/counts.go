package tracing

import (
	"hash/maphash"

	"go.opentelemetry.io/otel/trace"
)

// Key identifies the part of a trace that belongs to one execution.
type Key struct {
	Execution string
	Trace     trace.TraceID
	// Variant distinguishes several counts for the same execution and trace.
	Variant int64
}

// rememberedCounts is the number of other keys that must be set before Counts can forget one.
const rememberedCounts = 25_000

var keySeed = maphash.MakeSeed()

// Counts holds a number for each recently set Key, in about 1 MiB. The zero value is empty. It is not safe for
// concurrent use.
type Counts struct{ recent, older map[uint64]int }

// Get returns the number of k, and reports whether it is remembered.
func (c *Counts) Get(k Key) (int, bool) {
	hash := maphash.Comparable(keySeed, k)
	n, ok := c.recent[hash]
	if !ok {
		n, ok = c.older[hash]
	}
	return n, ok
}

// Set stores the number of k.
func (c *Counts) Set(k Key, n int) {
	if c.recent == nil || len(c.recent) >= rememberedCounts {
		c.recent, c.older = map[uint64]int{}, c.recent
	}
	c.recent[maphash.Comparable(keySeed, k)] = n
}
