package retry

import (
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

// A shard that truncates its reply may hold messages that are due before those of other shards. The
// page must end there, or the next page's cursor would skip them.
func TestMerge_StopsAtTruncatedReply(t *testing.T) {
	item := func(due int64, id string) listItem {
		return listItem{Cursor: cursor{Due: due}, Message: wire.DelayedMessage{MessageID: id}}
	}
	for _, c := range []struct {
		truncated bool
		want      []string
		next      string
	}{
		{truncated: true, want: []string{"a", "b", "c"}, next: cursor{Due: 3}.String()},
		{truncated: false, want: []string{"a", "b", "c", "d"}},
	} {
		var page wire.DelayedPage
		merge(&page, []listReply{
			{Messages: []listItem{item(1, "a"), item(3, "c")}, More: c.truncated},
			{Messages: []listItem{item(2, "b"), item(9, "d")}},
		}, 10)
		var got []string
		for _, m := range page.Messages {
			got = append(got, m.MessageID)
		}
		if !slices.Equal(got, c.want) || page.Next != c.next {
			t.Errorf("truncated = %v: got %v and next %q, want %v and %q", c.truncated, got, page.Next, c.want, c.next)
		}
	}
}
