package wire_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestMissingShards_CountsEachShardOnce(t *testing.T) {
	for name, c := range map[string]struct {
		replies [][]string
		missing int
	}{
		"no reply":             {},
		"disjoint":             {replies: [][]string{{"a"}, {"b", "c"}}},
		"overlap":              {replies: [][]string{{"a", "b"}, {"b", "c"}}},
		"gap":                  {replies: [][]string{{"a"}, nil}, missing: 2},
		"overlap hiding a gap": {replies: [][]string{{"a", "b"}, {"b"}}, missing: 1},
	} {
		pages := make([]wire.BrokersPage, len(c.replies))
		for i, shards := range c.replies {
			pages[i].Shards, pages[i].Total = shards, 3
		}
		if missing, _ := wire.MissingShards(pages); missing != c.missing {
			t.Errorf("%s: got %d missing shards, want %d", name, missing, c.missing)
		}
	}
}
