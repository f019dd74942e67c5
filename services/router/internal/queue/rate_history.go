package queue

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

const (
	// rateHistoryKeyPrefix, followed by a number, is the ledger key of one part of an encoded savedRates.
	rateHistoryKeyPrefix = "rate-limits/"
	// maxRateInterval exceeds the intervals of a whole burst, for every valid rate limit.
	maxRateInterval = int64(25 * time.Hour)
	// maxSavedGroups limits a shard's savedRates to about 10 MB.
	maxSavedGroups = 250_000
)

// RateHistory passes the unfinished intervals of rate limits from an owner of the shard that stops cleanly to the next
// one. The time without an owner does not shorten them, because the owners' clocks may differ.
type RateHistory struct {
	table    *Table
	previous savedRates // converted to this owner's clock
	isSaved  bool
}

// savedRates is the stored form of a RateHistory. Its times are clock.Clock values of the owner that wrote it.
type savedRates struct {
	Epoch     uint64 `json:"epoch"`
	StoppedAt int64  `json:"stopped_at"`
	// UnknownUntil is the latest time of an unrecorded delivery from a queue that is not in Queues.
	UnknownUntil int64                 `json:"unknown_until"`
	Queues       map[string]savedWaits `json:"queues"`
}

// savedWaits holds the paidUntil (see pace.Pace) of a queue and its groups.
type savedWaits struct {
	Queue     int64            `json:"queue"`
	AllGroups int64            `json:"all_groups"`
	Groups    map[uint64]int64 `json:"groups,omitempty"`
}

// open reads and deletes the stored history. It ignores one that is incomplete or not from the preceding owner.
func (h *RateHistory) open(tb *Table) {
	*h = RateHistory{table: tb, previous: savedRates{UnknownUntil: tb.openedAt}}
	if tb.Ledger.Epoch() == 1 { // there was no previous owner
		h.previous.UnknownUntil -= maxRateInterval
	}
	var encoded []byte
	parts := 0
	for ; tb.Ledger.Metadata(rateHistoryKey(parts)) != nil; parts++ {
		encoded = append(encoded, tb.Ledger.Metadata(rateHistoryKey(parts))...)
	}
	for i := range parts {
		h.put(parts-1-i, nil) // backward, so that a crash leaves no gap in the numbers
	}
	var saved savedRates
	if json.Unmarshal(encoded, &saved) != nil || saved.Epoch+1 != tb.Ledger.Epoch() {
		return
	}
	shift := tb.openedAt - saved.StoppedAt
	saved.UnknownUntil += shift
	for name, w := range saved.Queues {
		for id := range w.Groups {
			w.Groups[id] += shift
		}
		saved.Queues[name] = savedWaits{w.Queue + shift, w.AllGroups + shift, w.Groups}
	}
	h.previous = saved
}

func rateHistoryKey(part int) string { return rateHistoryKeyPrefix + strconv.Itoa(part) }

func (h *RateHistory) put(part int, value []byte) {
	if err := h.table.Ledger.PutMetadata(rateHistoryKey(part), value, nil); err != nil {
		h.table.Log.Error("failed to persist rate limit state", "error", err)
	}
}

// floors returns the ends of the intervals that previous owners may have started, for l's queue and for all its groups.
func (h *RateHistory) floors(l *Limiter) (ofQueue, ofGroups int64) {
	switch w, found := h.previous.Queues[l.owner.Name]; {
	case found:
		return min(w.Queue, l.pace.Exhausted(h.table.openedAt)), min(w.AllGroups, l.groups.pace.Exhausted(h.table.openedAt))
	case l.owner.predatesOwner && l.owner.LastDispatch.At == 0:
		return l.pace.Exhausted(h.previous.UnknownUntil), l.groups.pace.Exhausted(h.previous.UnknownUntil)
	default:
		return 0, 0
	}
}

// groupFloor returns the end of the interval that a previous owner recorded for one group, or 0.
func (h *RateHistory) groupFloor(gl *groupLimiter, id uint64) int64 {
	return min(h.previous.Queues[gl.owner.Name].Groups[id], gl.pace.Exhausted(h.table.openedAt))
}

// expire frees the previous owner's intervals once all of them must have ended.
func (h *RateHistory) expire() {
	if h.table.Clock.Now-h.table.openedAt > maxRateInterval {
		h.previous.Queues = nil
	}
}

// IsSaved reports whether Save has stored the history. The shard must then start no delivery.
func (h *RateHistory) IsSaved() bool { return h.isSaved }

// Save stages the history for the next owner. It writes nothing if the shard has no rate limits.
func (h *RateHistory) Save() {
	tb := h.table
	saved := savedRates{Epoch: tb.Ledger.Epoch(), StoppedAt: tb.Clock.Now, UnknownUntil: h.previous.UnknownUntil, Queues: map[string]savedWaits{}}
	maps.Copy(saved.Queues, h.previous.Queues) // a queue has no limiter until it is used
	for name, q := range tb.byName {
		if q.Limiter != nil {
			saved.Queues[name] = h.waitsOf(q.Limiter)
		}
	}
	if h.isSaved || len(saved.Queues) == 0 && h.previous.Epoch == 0 {
		return
	}
	saved.trim(maxSavedGroups, func(queue string) uint32 { return tb.Ledger.Queue(queue).Account() })
	encoded, _ := json.Marshal(saved) //nolint:errchkjson // it has only strings and integers
	for i, part := range slices.Collect(slices.Chunk(encoded, ledger.MaxMetadataSize/2)) {
		h.put(i, part)
	}
	h.isSaved = true
}

func (h *RateHistory) waitsOf(l *Limiter) savedWaits {
	w := savedWaits{Queue: l.paidUntil, AllGroups: l.groups.floor, Groups: map[uint64]int64{}}
	for id := range h.previous.Queues[l.owner.Name].Groups {
		w.Groups[id] = h.groupFloor(&l.groups, id)
	}
	for id, g := range l.groups.byID {
		w.Groups[id] = max(w.Groups[id], g.paidUntil)
	}
	return w
}

// trim drops the intervals that have ended. If a queue's groups do not fit, all of them wait as long as the last.
// The users with the fewest groups get room first.
func (s *savedRates) trim(room int, ownerOf func(queue string) uint32) {
	byOwner := make(map[uint32]int)
	for name, w := range s.Queues {
		maps.DeleteFunc(w.Groups, func(_ uint64, until int64) bool { return until <= s.StoppedAt })
		byOwner[ownerOf(name)] += len(w.Groups)
	}
	names := slices.SortedFunc(maps.Keys(s.Queues), func(a, b string) int {
		return cmp.Or(cmp.Compare(byOwner[ownerOf(a)], byOwner[ownerOf(b)]), cmp.Compare(len(s.Queues[a].Groups), len(s.Queues[b].Groups)))
	})
	for _, name := range names {
		w := s.Queues[name]
		if len(w.Groups) <= room {
			room -= len(w.Groups)
			continue
		}
		for _, until := range w.Groups {
			w.AllGroups = max(w.AllGroups, until)
		}
		s.Queues[name] = savedWaits{Queue: w.Queue, AllGroups: w.AllGroups}
	}
}
