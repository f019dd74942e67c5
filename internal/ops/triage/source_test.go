package triage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fakeSource searches only a few of its dead letters per call. Those with an error match.
type fakeSource struct {
	Source

	letters        []protocol.DeadLetter
	step           int
	reportsReached bool
}

func (f *fakeSource) Search(_ context.Context, q wire.DLQSearchRequest) (page Page, _ error) {
	i, _ := strconv.Atoi(q.After)
	for end := min(i+f.step, len(f.letters)); i < end && len(page.DeadLetters) < q.Limit; i++ {
		if f.letters[i].Error != "" {
			page.DeadLetters, page.Cursors = append(page.DeadLetters, f.letters[i]), append(page.Cursors, strconv.Itoa(i+1))
		}
		if f.reportsReached {
			page.Reached = f.letters[i].LastFailure
		}
	}
	if i < len(f.letters) {
		page.Next = strconv.Itoa(i)
	}
	return page, nil
}

func TestSources_SearchReturnsEachMatchOnceInOrder(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		sources, want := Sources{}, 0
		for name := range 1 + r.IntN(4) {
			source, at := &fakeSource{step: 1 + r.IntN(8), reportsReached: r.IntN(2) == 0}, time.Unix(1, 0)
			for i := range r.IntN(30) {
				at = at.Add(time.Duration(r.IntN(3)))
				l := protocol.DeadLetter{MessageID: fmt.Sprint(name, "/", i), LastFailure: at}
				if r.IntN(2) == 0 {
					l.Error = "match"
					want++
				}
				source.letters = append(source.letters, l)
			}
			sources[strconv.Itoa(name)] = source
		}
		q := wire.DLQSearchRequest{Limit: 1 + r.IntN(6), Unordered: seed%4 == 0}
		var all []protocol.DeadLetter
		distinct := map[string]bool{}
		for pages := 0; pages == 0 || q.After != ""; pages++ {
			page, err := sources.Search(t.Context(), q)
			if err != nil || len(page.DeadLetters) > q.Limit || pages > 1000 {
				t.Fatalf("seed %d: page %d has %d dead letters and the error %v, want at most %d", seed, pages, len(page.DeadLetters), err, q.Limit)
			}
			for _, l := range page.DeadLetters {
				all, distinct[l.MessageID] = append(all, l), true
			}
			q.After = page.Next
		}
		sorted := slices.IsSortedFunc(all, func(a, b protocol.DeadLetter) int { return a.LastFailure.Compare(b.LastFailure) })
		if len(all) != want || len(distinct) != want || !sorted && !q.Unordered {
			t.Fatalf("seed %d: got %d dead letters (%d distinct, sorted: %v), want %d", seed, len(all), len(distinct), sorted, want)
		}
	}
}

func TestCauses_KeepsFrequentCausesInBoundedMemory(t *testing.T) {
	var causes Causes
	const n = 3 * maxTrackedCauses
	for i := range n {
		causes.Add(&protocol.DeadLetter{Cause: strconv.Itoa(i), Reason: protocol.Reason(strconv.Itoa(i))})
		causes.Add(&protocol.DeadLetter{Cause: "frequent", Queue: strconv.Itoa(i % 9), Error: "order " + strconv.Itoa(i), LastFailure: time.Unix(int64(n-i), 0), Payload: []byte{1}, OriginalPayload: []byte{2}})
	}
	got := causes.Reply(1)
	if top := got.Causes[0]; len(causes.byID) > maxTrackedCauses || got.Total != 2*n || got.OmittedCauses < maxTrackedCauses ||
		top.Count != n || top.FirstSeen.Unix() != 1 || top.LastSeen.Unix() != n || len(top.Queues) != MaxCauseQueues || len(top.Sample.Payload)+len(top.Sample.OriginalPayload) > 0 {
		t.Errorf("got %+v with %d causes in memory", got, len(causes.byID))
	}
}
