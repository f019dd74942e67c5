package shard

import (
	"slices"
	"strconv"
	"testing"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/admin/control"
)

func TestPeek_PagesThroughReplayedBacklogInShortSteps(t *testing.T) {
	t.Parallel()
	const queue, backlog, rareEvery = "/jobs/default", 20_000, 4000
	f := newFixture(t, nil)
	var want []string
	f.must(f.Commit(t.Context(), func() error {
		for i := range backlog {
			m := &message.Message{ID: uuid.New(), Headers: map[string][]string{protocol.HeaderFunction: {"f" + strconv.Itoa(min(i%rareEvery, 1))}}}
			if i%rareEvery == 0 {
				want = append(want, m.ID.String())
			}
			if err := f.shard.ledger.Accept(m, []message.Meta{{Queue: queue, Attempt: 1}}, nil, nil); err != nil {
				return err
			}
		}
		return nil
	}))
	f.reopen()

	peeker, base, steps := f.Controls().Peeker, *f.Controls().Peeker.Shard, 0
	peeker.Shard = &base
	base.Caller = stepCounter{f.Handle, &steps}
	var got []string
	pages := 0
	for step := (control.PeekStep{Queue: queue, Limit: 2, Function: "f0", Brief: true}); pages == 0 || step.After != (control.ReadyCursor{}); pages++ {
		result, err := peeker.Peek(t.Context(), step)
		f.must(err)
		for _, m := range result.Messages {
			got = append(got, m.MessageID)
		}
		step.After = result.Next
	}
	if !slices.Equal(got, want) || pages != 3 || steps < 4*pages {
		t.Errorf("got %v in %d pages and %d steps, want %v in 3 pages of at least 4 steps", got, pages, steps, want)
	}
}
