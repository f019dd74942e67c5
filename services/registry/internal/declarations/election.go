package declarations

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// maxVersions limits wire.Declaration.Versions. A worker whose options are older counts as a new version when it restarts.
const maxVersions = 8

// election chooses the declaration that applies to each queue: the newest version that a registered worker has. A
// version is a set of options, and is as old as the first worker that had it. An old worker therefore does not
// become the newest by restarting, and its options apply again once the workers of newer versions have stopped.
type election struct {
	stored wire.Declarations
	// candidates holds the workers that declare each key of wire.Declarations, in the order in which they started.
	candidates map[string][]*wire.Declarer
	// storesVersions is false until the mesh has format.KeptDeclarations. The worker that started last then wins.
	storesVersions bool
}

// newElection breaks ties by the order of workers, which must be the same on all registries.
func newElection(workers []*wire.Declarer, stored wire.Declarations, storesVersions bool) election {
	e := election{stored: stored, candidates: map[string][]*wire.Declarer{}, storesVersions: storesVersions}
	for _, w := range sortedByStart(workers) {
		for key := range w.Queues {
			e.candidates[key] = append(e.candidates[key], w)
		}
	}
	return e
}

// winner returns the declaration that should apply to key, without its field Applied. found is false if no registered
// worker declares key.
func (e election) winner(key string) (d wire.Declaration, found bool) {
	options := func(w *wire.Declarer) protocol.QueueOptions { return w.Queues[key] }
	w, versions := electNewest(e.candidates[key], e.stored[key].Versions, options, versionOf)
	if w != nil {
		d = wire.Declaration{Application: w.Application, Worker: w.Worker, Declared: w.Queues[key]}
	}
	if e.storesVersions {
		d.Versions = versions
	}
	return d, w != nil
}

func sortedByStart(workers []*wire.Declarer) []*wire.Declarer {
	return slices.SortedStableFunc(slices.Values(workers), func(a, b *wire.Declarer) int { return a.StartedAt.Compare(b.StartedAt) })
}

// electNewest returns the candidate whose value is the newest version, or nil if there is none, and the versions to store.
// The candidates must be in the order in which they started. keyOf returns the key of a value in the versions.
func electNewest[V comparable](candidates []*wire.Declarer, stored map[string]int64, valueOf func(*wire.Declarer) V, keyOf func(V) string) (winner *wire.Declarer, versions map[string]int64) {
	latest := map[V]*wire.Declarer{}
	for _, w := range candidates {
		latest[valueOf(w)] = w
	}
	versions, newest := map[string]int64{}, int64(0)
	maps.Copy(versions, stored)
	for _, w := range candidates {
		if latest[valueOf(w)] != w {
			continue
		}
		version := keyOf(valueOf(w))
		versions[version] = cmp.Or(versions[version], w.StartedAt.UnixMicro())
		if winner == nil || versions[version] >= newest {
			winner, newest = w, versions[version]
		}
	}
	return winner, trimVersions(versions)
}

// outstanding returns the declarations that differ from the stored ones or are not fully applied. The caller decides
// their field Applied.
func (e election) outstanding() wire.Declarations {
	all := wire.Declarations{}
	for key, d := range e.stored {
		if d.IsPending() {
			all[key] = d
		}
	}
	for key := range e.candidates {
		wanted, _ := e.winner(key)
		if d := e.stored[key]; wanted.Declared != d.Declared || d.Worker == "" || !maps.Equal(wanted.Versions, d.Versions) {
			all[key] = wanted
		}
	}
	return all
}

// versionOf returns the key of a set of options, or of a schedule, in its versions. It is stored, so it must not change.
func versionOf[V any](value V) string {
	encoded, _ := json.Marshal(value) //nolint:errchkjson // validated declarations have an encoding
	sum := sha256.Sum256(encoded)
	return base64.RawURLEncoding.EncodeToString(sum[:6])
}

// trimVersions deletes all but the newest maxVersions, and returns versions.
func trimVersions(versions map[string]int64) map[string]int64 {
	oldestFirst := slices.SortedFunc(maps.Keys(versions), func(a, b string) int {
		return cmp.Or(cmp.Compare(versions[a], versions[b]), cmp.Compare(a, b))
	})
	for _, version := range oldestFirst[:max(0, len(oldestFirst)-maxVersions)] {
		delete(versions, version)
	}
	return versions
}
