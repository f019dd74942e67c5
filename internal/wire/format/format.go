// Package format defines the format level: one number that describes everything that Waybill's
// services store or exchange. A mesh (one deployment) stores its level, and only `waybill mesh upgrade
// finalize` raises it. Until then, a newer build writes nothing that the previous one cannot read.
package format

import (
	"slices"
	"sync/atomic"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Level is a format level.
type Level int

// First is the lowest level that a stored record can name. A record keeps its level when the mesh's is raised.
const First Level = 1

// Feature names a capability that the builds of an earlier level would misread or ignore. The empty
// Feature is available at every level.
type Feature string

// Requirement is a row in the table of features.
type Requirement struct {
	Feature Feature
	// Level is the lowest mesh level at which the feature may be used.
	Level Level
	// Summary is one line for `waybill mesh upgrade status`.
	Summary string
}

// Build describes the levels and features that a program supports.
type Build struct {
	Oldest, Newest Level
	Features       []Requirement
}

// Current returns the Build of this program.
func Current() Build { return Build{Oldest: Oldest, Newest: Newest, Features: features} }

// Check returns UNSUPPORTED unless b can use data of the given level. The error starts with subject,
// which names the data, such as "the mesh".
func (b Build) Check(subject string, level Level) error {
	switch {
	case level > b.Newest:
		return protocol.Errorf(protocol.CodeUnsupported, "%s was written by a newer version of Waybill (format level %d, but this version supports at most level %d): "+
			"run the newer version; a finalized upgrade cannot be rolled back", subject, level, b.Newest)
	case level < b.Oldest:
		return protocol.Errorf(protocol.CodeUnsupported, "%s has format level %d, but this version needs at least level %d, and nothing was changed: "+
			"no release has written such data, so restore a backup or start with new data", subject, level, b.Oldest)
	default:
		return nil
	}
}

// Gate holds the mesh's level as one instance knows it, and decides which features the instance may
// use. It is safe for concurrent use and takes no lock. A nil *Gate stays at the level Oldest.
type Gate struct {
	build Build
	level atomic.Int64
}

// NewGate returns a gate for the features of b. Its level is b.Oldest until Set is called.
func NewGate(b Build) *Gate {
	g := &Gate{build: b}
	g.Set(b.Oldest)
	return g
}

// Build returns the levels and features that the instance supports.
func (g *Gate) Build() Build {
	if g == nil {
		return Current()
	}
	return g.build
}

// Level returns the mesh's level.
func (g *Gate) Level() Level {
	if g == nil {
		return Oldest
	}
	return Level(g.level.Load())
}

// Set changes the mesh's level. g must not be nil.
func (g *Gate) Set(level Level) { g.level.Store(int64(level)) }

// Allows reports whether Require returns nil for f, which must not be empty. It allocates nothing.
func (g *Gate) Allows(f Feature) bool {
	return slices.ContainsFunc(g.Build().Features, func(r Requirement) bool { return r.Feature == f && g.Level() >= r.Level })
}

// Require returns UNSUPPORTED if f needs a higher level than the mesh has, and INTERNAL if f is not in
// the table of features. Call it before the feature stores or sends anything.
func (g *Gate) Require(f Feature) error {
	if f == "" {
		return nil
	}
	table := g.Build().Features
	i := slices.IndexFunc(table, func(r Requirement) bool { return r.Feature == f })
	if i < 0 {
		return protocol.Errorf(protocol.CodeInternal, "feature %s is missing from the table of format levels", f)
	}
	if level := g.Level(); level < table[i].Level {
		return protocol.Errorf(protocol.CodeUnsupported, "feature %s needs format level %d, but the mesh is at level %d: upgrade every instance, then run `waybill mesh upgrade finalize`", f, table[i].Level, level)
	}
	return nil
}
